# The settings that all targets share.

SYSTEM := $(shell uname -s)
ifeq ($(filter Linux Darwin,$(SYSTEM)),)
$(error KVdb builds and runs only on Linux and macOS: use a virtual machine, a container or WSL 2)
endif

SHELL := bash
.SHELLFLAGS := -euo pipefail -c

# RocksDB is built once per machine, and the target directory is outside of the checkout, so a second clone
# builds fast. `--env` only prints these paths; `make setup` does the work.
where = $(shell KVDB_CACHE='$(KVDB_CACHE)' .ci/setup/setup.sh --env)
export_where = $(foreach pair,$(where),$(eval export $(pair)))
ifeq ($(where),)
$(error cannot build, see the message above)
endif
$(export_where)
# These would override .cargo/config.toml.
unexport ROCKSDB_LIB_DIR ROCKSDB_STATIC

# Profile of the local cluster and of the cluster tests: with debug assertions, and only as much optimised as is quick.
PROFILE := test-release
export KVDB_BIN := $(CARGO_TARGET_DIR)/$(PROFILE)/kvdb
export PATH := $(KVDB_TOOLS)/bin:$(PATH)
LATEST_RELEASE := $(lastword $(shell ls -v cluster-tests/tests/released | grep '^[0-9]'))
export KVDB_RELEASED ?= $(KVDB_RELEASES)/kvdb-$(LATEST_RELEASE)
# With the whole workspace and one profile, each dependency has the same features everywhere and is compiled once.
WORKSPACE := --locked --workspace --profile $(PROFILE)
# `bench` has no test to build here. It depends on all other packages, so the dependencies keep their usual features.
ONE_CRATE = --package $(if $(filter cli,$(C)),kvdb,kvdb-$(C)) --package bench --features kvdb-core/testing
UNOPTIMIZED := --config .cargo/unoptimized.toml
NEXTEST := .ci/nextest.sh --workspace --cargo-profile $(PROFILE) $(UNOPTIMIZED)
# Tests must not inherit the user's KVDB_, proxy and AWS variables. .ci/nextest.sh and deploy/test/run.sh use it too.
ISOLATED := .ci/isolated.sh
CLUSTER := $(ISOLATED) deploy/cluster.sh
# BIN=path runs that binary instead of building one. The name is too common to take from the environment.
HAS_BIN := $(and $(filter command,$(origin BIN)),$(BIN))
RUN_BUILD := $(if $(HAS_BIN),,binary)
RUN_BIN := $(if $(HAS_BIN),'$(patsubst ~/%,$(HOME)/%,$(BIN))',$(KVDB_BIN))
