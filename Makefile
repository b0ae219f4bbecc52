# Each target installs the tools that it needs, and builds with plain cargo. ARGS goes to the target's program.

ARGS :=
# BIN=path runs that binary instead of building one. As with ARGS, the name is too common to take from the environment.
BIN :=
export KVDB_BIN := $(patsubst ~/%,$(HOME)/%,$(BIN))
BUILD := $(if $(BIN),,build)
SETUP := .ci/setup/setup.sh
ISOLATED := .ci/isolated.sh
CLUSTER := $(ISOLATED) deploy/cluster.sh

# usage: $(call harness,PROGRAM)   FAILPOINTS=1 gives it the binary with failpoints and planted bugs
harness = $(if $(FAILPOINTS),.ci/build.sh mutants && . .ci/env.sh && KVDB_BIN="$$KVDB_MUTANTS_BIN" &&) \
	cargo build --locked --profile test --bin $(1) && $(ISOLATED) "$${CARGO_TARGET_DIR:-target}/debug/$(1)"

.PHONY: help cluster status kill-leader stop run clean setup build test check check-full reference jepsen operations simulate fuzz \
	bench bench-loop bench-check scale release package book

help:
	@sed -n -e 's/^# --- \(.*\)/|\1/p' -e 's/^\([a-z-]*\):[^#]*## \(.*\)/\1|\2/p' Makefile \
		| awk -F '|' '$$1 == "" { print "\n" $$2; next } { printf "  make %-12s %s\n", $$1, $$2 }'

# --- Run

cluster: $(BUILD) ## Start three nodes on this machine, with the example scripts and app; Ctrl-C stops them. TLS=1; BIN=path skips the build
	@$(CLUSTER) up

status: ## Show the state of the three nodes, and which one is the leader
	@$(CLUSTER) status

kill-leader: ## Kill the leader with SIGKILL, show the next leader, and restart the node
	@$(CLUSTER) kill-leader

stop: ## Stop a cluster that is still running
	@$(CLUSTER) stop

run: $(BUILD) ## Start one node on 127.0.0.1:7400, with its data in .kvdb/single; ARGS as for `kvdb start`
	@bin=$$($(CLUSTER) binary) && exec "$$bin" start --data .kvdb/single $(ARGS)

clean: stop ## Stop the cluster and delete its data; `cargo clean` deletes the builds
	@rm -rf .kvdb

# --- Develop

setup: ## Install what a build needs, and configure cargo; ARGS=clients installs a group of .ci/setup/tools.txt instead
	@$(SETUP) $(ARGS)

build: ## Build target/debug/kvdb
	@$(SETUP)
	@[ -e "$${CARGO_TARGET_DIR:-target}/debug/kvdb" ] || echo 'building KVdb once: about 10 minutes on 2 cores' >&2
	@cargo build --locked --bin kvdb

# Examples and tests turn on the feature `testing`, which the binary must not get. So `build` is a command of its own.
test: build ## Run the unit tests and the light cluster tests; ARGS as for `cargo nextest run`
	@$(SETUP) tests
	@cargo build --locked --profile test --example corrupt-row --example client-driver
	@$(if $(ARGS),,KVDB_TEST_IN_MEMORY=1) .ci/nextest.sh --tests $(ARGS)

check: ## Run everything that CI runs, as root; ARGS=release runs the release check, ARGS=help lists the single checks
	@.ci/run $(ARGS)

check-full: ## Run CI and the nightly checks, as root
	@.ci/run nightly

reference: build ## Generate deploy/kvdb.toml, and the manual's tables of options, routes, metrics and errors
	@$(ISOLATED) .ci/reference.sh
	@$(ISOLATED) deploy/package/tables.py "$${CARGO_TARGET_DIR:-target}/debug/kvdb"

# --- Inject faults

jepsen: $(BUILD) ## Run a fault campaign, 10 minutes; ARGS='run --seed 7', ARGS='preset nightly', ARGS=list, ARGS=help; FAILPOINTS=1
	@$(SETUP) lab
	@$(if $(filter ci mixed --knobs=mixed,$(ARGS)),.ci/build.sh previous)
	@$(if $(filter nightly failpoints every-fault mutants%,$(ARGS)),.ci/build.sh mutants)
	@$(call harness,jepsen) $(or $(ARGS),run)

operations: $(BUILD) ## Test backups, restores and recovery under faults, with 200 seeds; ARGS='--seed 7', ARGS=--help
	@$(call harness,operations) $(or $(ARGS),--seeds 200)

# `bench` has no test to build here. It depends on all other packages, so the dependencies keep their usual features.
simulate: ## Simulate replicas under faults with fresh seeds, 3 minutes; MINUTES=n, SEED=n replays one, MUTANT=name
	@$(SETUP) && $(SETUP) tests
	@SIMULATION_SEED=$(SEED) SIMULATION_MINUTES=$(MINUTES) SIMULATION_MUTANT=$(MUTANT) .ci/nextest.sh --tests \
		--package kvdb-replica --package bench --features kvdb-engine/testing --profile fuzz --no-capture fresh_seeds_pass

fuzz: ## Test generated requests, scripts and bytes under AddressSanitizer, 5 minutes; MINUTES=n CASES=n SEED=n ARGS=memory
	@.ci/fuzz.sh $(ARGS)

# --- Measure

# make forwards signals to the process that it started: `exec` makes that the benchmark, not a shell.
bench: ## Compare KVdb with other databases, about 100 minutes; ARGS='run --quick', ARGS=help lists the other benchmarks
	@exec cluster-tests/bench/run.sh $(or $(ARGS),run)

bench-loop: ## Compare CPU time by thread and allocations with a baseline; ARGS=--save makes this build the baseline
	@exec cluster-tests/bench/run.sh loop $(ARGS)

bench-check: ## Check that calls need no more instructions and allocations than before; ARGS=baseline updates the counts
	@exec cluster-tests/bench/run.sh instructions $(ARGS)

scale: ## Replace a node, back up, scrub, compact and restore with 6 GiB of data, as root; ARGS='--gib 1'
	@exec cluster-tests/bench/run.sh scale $(ARGS)

# --- Ship

release: ## Build the release binary, and print its path; PGO=0 omits the profile-guided optimization
	@.ci/build.sh release
	@echo "$${CARGO_TARGET_DIR:-target}/release/kvdb"

package: $(if $(BIN),,release) ## Make a Debian package, a tarball, a container image and the clients' packages, with checksums; PACKAGES=dir
	@$(SETUP) book package client-package
	@. .ci/env.sh && export PACKAGES="$${PACKAGES:-$$target/release/packages}" \
		&& PATH="$$KVDB_TOOLS/package/bin:$$KVDB_TOOLS/package/node_modules/.bin:$$PATH" deploy/package/clients.sh "$$PACKAGES" \
		&& deploy/package/build.sh "$(if $(BIN),$$KVDB_BIN,$$target/release/kvdb)" \
		&& cd "$$PACKAGES" && sha256sum -- kvdb* >SHA256SUMS && echo "$$PWD/SHA256SUMS"

book: ## Build the manual as a site with search, and print its path
	@$(SETUP) book
	@$(ISOLATED) deploy/package/book.py target/book
