# All tasks have a target here; `make help` lists them. CI runs the same targets (.ci/run).

ifneq ($(shell uname -s),Linux)
$(error KVdb builds and runs only on Linux: use a virtual machine, a container or WSL 2)
endif

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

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
RELEASES := 0.1 0.2 0.3 0.4 0.5
LATEST_RELEASE := $(lastword $(RELEASES))
# The release that mixed-version campaigns and the package test start from.
RELEASE ?= $(LATEST_RELEASE)
export KVDB_RELEASED ?= $(KVDB_RELEASES)/kvdb-$(RELEASE)
# With the whole workspace and one profile, each dependency has the same features everywhere and is compiled once.
WORKSPACE := --locked --workspace --profile $(PROFILE)
UNOPTIMIZED := --config .cargo/unoptimized.toml
NEXTEST := .ci/nextest.sh --workspace --cargo-profile $(PROFILE) $(UNOPTIMIZED)
# Tests must not inherit the user's KVDB_, proxy and AWS variables. .ci/nextest.sh and deploy/test/run.sh use it too.
ISOLATED := .ci/isolated.sh
CLUSTER := $(ISOLATED) deploy/cluster.sh
# BIN=path runs that binary instead of building one. The name is too common to take from the environment.
HAS_BIN := $(and $(filter command,$(origin BIN)),$(BIN))
RUN_BUILD := $(if $(HAS_BIN),,binary)
RUN_BIN := $(if $(HAS_BIN),'$(patsubst ~/%,$(HOME)/%,$(BIN))',$(KVDB_BIN))

DAILY := cluster status kill-leader stop run quick unit cluster-test test fix check jepsen
help_rows = sed -n -e 's/^\# --- \(.*\)/|\1/p' -e 's/^\([a-z-]*\):[^\#]*\#\# \(.*\)/\1|\2/p' $(firstword $(MAKEFILE_LIST))

.PHONY: help
help:
	@{ echo '|Every day'; for name in $(DAILY); do $(help_rows) | grep "^$$name|"; done; \
		$(help_rows) | grep -v $(foreach name,$(DAILY),-e '^$(name)|') -e '^|Run$$'; } \
		| while IFS='|' read -r name what; do \
			if [ -n "$$name" ]; then printf '  make %-16s %s\n' "$$name" "$$what"; else printf '\n%s\n' "$$what"; fi; \
		done

# --- Run

.PHONY: cluster
cluster: $(RUN_BUILD) ## Start three nodes on this machine, with the example scripts and app; Ctrl-C stops them. TLS=1; BIN=path skips the build
	@KVDB_BIN=$(RUN_BIN) TLS='$(TLS)' $(CLUSTER) up

.PHONY: status
status: ## Show the state of the three nodes, and which one is the leader
	@$(CLUSTER) status

.PHONY: kill-leader
kill-leader: ## Kill the leader with SIGKILL, show the next leader, and restart the node
	@$(CLUSTER) kill-leader

.PHONY: stop
stop: ## Stop a cluster that is still running
	@$(CLUSTER) stop

.PHONY: run
run: $(RUN_BUILD) ## Start one node on 127.0.0.1:7400, with its data in .kvdb/single
	@bin=$$(KVDB_BIN=$(RUN_BIN) deploy/cluster.sh binary) && exec "$$bin" start --data .kvdb/single

# --- Build

# The first installation adds a variable.
.PHONY: setup setup-system
setup: setup-system ## Install missing tools and RocksDB, and configure cargo; other targets run this
	@:$(export_where)

setup-system:
	@.ci/setup/setup.sh
	@.ci/setup/rocksdb.sh development

# Installs a group of .ci/setup/tools.txt.
setup-%:
	@.ci/setup/setup.sh --$*

.PHONY: binary
binary: setup
	@[ -e $(KVDB_BIN) ] || echo 'building KVdb once: about 10 minutes on 2 cores' >&2
	@cargo build $(WORKSPACE) --bin kvdb

.PHONY: build
build: binary
	@cargo build $(WORKSPACE) --bin kvdb --bin jepsen --bin operations
	@# Examples turn on the feature `testing`, which the binary must not get.
	@cargo build $(WORKSPACE) $(UNOPTIMIZED) --example corrupt-row --example client-driver

# Releases, and all that is measured, take RocksDB with every optimisation, and need no library of the system's but glibc's.
RELEASE_ENV := env -u ZSTD_SYS_USE_PKG_CONFIG -u JEMALLOC_OVERRIDE ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR="$$(.ci/setup/rocksdb.sh release-dir)"
RELEASE_CARGO := $(RELEASE_ENV) cargo

.PHONY: setup-release
setup-release: setup
	@.ci/setup/rocksdb.sh release

# The flags of a release; other profiles have none.
profile_flags = flags=$$($(if $(filter release,$(1)),$(RELEASE_ENV) .ci/setup/profile.sh,:)) && RUSTFLAGS="$${RUSTFLAGS:-} $$flags"

.PHONY: release
release: setup setup-release ## Build the release binary, and print its path
	@$(call profile_flags,release) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --release
	@echo "$(CARGO_TARGET_DIR)/release/kvdb"

# Packs the release build, unless the command line names a PROFILE.
PACKAGE_PROFILE := $(if $(filter command,$(origin PROFILE)),$(PROFILE),release)
PACKAGES_DIR := $(or $(PACKAGES),$(CARGO_TARGET_DIR)/$(PACKAGE_PROFILE)/packages)

.PHONY: package
package: setup setup-release setup-package package-clients ## Make a Debian package, a tarball, a container image and the clients' packages, with checksums; PACKAGES=dir
	@$(call profile_flags,$(PACKAGE_PROFILE)) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --profile $(PACKAGE_PROFILE)
	@deploy/package/build.sh $(CARGO_TARGET_DIR)/$(PACKAGE_PROFILE)/kvdb
	@cd '$(PACKAGES_DIR)' && sha256sum -- kvdb* >SHA256SUMS && echo "$$PWD/SHA256SUMS"

# Needs no Rust build.
.PHONY: package-clients
package-clients: setup-client-package
	@PATH=$(KVDB_TOOLS)/package/bin:$(KVDB_TOOLS)/package/node_modules/.bin:$$PATH \
		deploy/package/clients.sh '$(PACKAGES_DIR)'

# --- Check

.PHONY: quick
quick: ## Run before a commit: formatting, clippy, most unit tests, the HTTP contract and the manual's examples
	@.ci/steps.sh quick fmt quick-clippy binary quick-test

# One pass over the product. `make clippy` also covers tests, tools, the benchmark and the planted bugs.
.PHONY: quick-clippy quick-test
quick-clippy: setup
	@cargo clippy $(WORKSPACE) --bin kvdb -- -D warnings

quick-test: setup-nextest setup-tests
	@$(NEXTEST) --tests --profile quick

.PHONY: build-tests
build-tests: build setup-nextest
	@compgen -G '$(CARGO_TARGET_DIR)/$(PROFILE)/deps/cluster-*' >/dev/null || echo 'building the tests once: about 3 minutes on 2 cores' >&2
	@cargo nextest run --locked --workspace --cargo-profile $(PROFILE) $(UNOPTIMIZED) --tests --no-run

.PHONY: test
test: build-tests setup-tests ## Run the unit tests and the cluster tests that have no time limits
	@KVDB_TEST_IN_MEMORY=1 $(NEXTEST) --tests

.PHONY: check
check: ## Run everything that CI runs; needs root and the git history
	@.ci/run

.PHONY: check-full
check-full: ## Run CI and the nightly checks: the whole outside suites, more campaigns, rustdoc, and the harness's own tests
	@.ci/run test-nightly nightly-campaigns docs

.PHONY: release-check
release-check: ## Run every check, with fresh seeds or SEED=n; three to four hours, as root
	@seed=$(or $(SEED),$$((SRANDOM % 1000000))); KVDB_NO_SKIPS=1 .ci/steps.sh release-check advisories check-full \
		test-releases release-campaigns test-full bench-check \
		"fuzz SEED=$$seed" "operations SEED=$$seed SEEDS=40" "faults FAILPOINTS=1 SEED=$$seed" \
		"jepsen FAILPOINTS=1 MINUTES=5 SEED=$$seed" "jepsen PROGRESS=1 SEED=$$seed" "mutants SEED=$$seed" package-test test-shipped

# `bench` has no test to build here. It depends on all other packages, so the dependencies keep their usual features.
ONE_CRATE = --package $(if $(filter cli,$(C)),kvdb,kvdb-$(C)) --package bench --features kvdb-core/testing

.PHONY: unit
unit: setup setup-nextest ## Run the unit tests; C=engine builds only that crate's, T=limits selects by name
	@.ci/nextest.sh $(if $(C),$(ONE_CRATE),--workspace) --cargo-profile $(PROFILE) $(UNOPTIMIZED) --tests -E 'kind(lib)' \
		$(if $(T),--ignore-default-filter $(T))

.PHONY: cluster-test
cluster-test: build setup-nextest setup-tests ## Run the cluster tests; T=failover selects by name, V=1 shows their output
	@$(NEXTEST) --test cluster $(if $(T),--ignore-default-filter $(T)) $(if $(V),--no-capture)

.PHONY: test-extra
test-extra: build setup-nextest setup-released setup-clients ## Run the tests that CI adds: time limits, the upgrade from the latest release, samples of the outside suites
	@$(NEXTEST) --tests --profile ci $(T)

.PHONY: test-nightly
test-nightly: build setup-nextest setup-released setup-clients setup-generated ## Run the tests that check-full adds; T=console selects by name
	@$(NEXTEST) --lib --test cluster --test end --profile nightly $(T)

.PHONY: test-releases
test-releases: build setup-nextest setup-all-released setup-clients ## Test upgrades from the releases before the latest
	@$(NEXTEST) --tests --profile releases $(T)

.PHONY: test-full
test-full: build setup-nextest setup-all-released setup-clients ## Run the long tests at their full size; other targets run them smaller
	@KVDB_TEST_FULL=1 .ci/nextest.sh --workspace --cargo-profile $(PROFILE) --test cluster --profile full $(T)

# Other targets test a build with assertions. The shipped one has other optimizations and a static RocksDB.
.PHONY: test-shipped
test-shipped: release build setup-nextest setup-tests setup-lab ## Run the HTTP contract and a short fault campaign on the binary of `make release`
	@KVDB_BIN=$(CARGO_TARGET_DIR)/release/kvdb $(NEXTEST) --test cluster -E 'test(/^(edge|commands|scripts|released)::/)'
	@KVDB_BIN=$(CARGO_TARGET_DIR)/release/kvdb $(SHORT) --reports $(REPORTS)-shipped --histories 3

.PHONY: lint
lint: setup-lint ## Lint and type-check shell, Python and JavaScript files, and the workflows
	@.ci/lint.sh
	@.ci/lint/test.sh

.PHONY: fmt
fmt:
	@cargo fmt --all --check

.PHONY: clippy
clippy: setup ## Run clippy on all Rust code; a warning is an error
	@# With the planted bugs: only their stubs are left out, which `make quick` and every build compile.
	@cargo clippy $(WORKSPACE) --all-targets --features kvdb/mutants -- -D warnings

.PHONY: docs
docs: setup
	@RUSTDOCFLAGS='-D warnings' cargo doc $(WORKSPACE) --no-deps --document-private-items

.PHONY: deny
deny: setup-deny
	@cargo deny --locked check --hide-inclusion-graph bans licenses sources

.PHONY: advisories
advisories: setup-deny
	@cargo deny --locked check advisories

.PHONY: tidy
tidy: ## Check the architecture: imports between modules, lengths of files, links
	@cargo test --locked --quiet --profile $(PROFILE) --package tidy --test tidy

# For the workflows: their image has a minimal Rust, and their checkout belongs to another user.
.PHONY: setup-runner
setup-runner:
	@rustup component add clippy rustfmt
	@git config --global --add safe.directory '$(CURDIR)'

.PHONY: setup-released setup-all-released
setup-released: binary
	@.ci/setup/released.sh tests $(RELEASE)

setup-all-released: binary
	@.ci/setup/released.sh tests $(RELEASES)

.PHONY: smoke
smoke: $(RUN_BUILD)
	@KVDB_BIN=$(RUN_BIN) $(CLUSTER) smoke

.PHONY: package-test
package-test: setup-package setup-deploy ## Test the packages, the image and the manifests of deploy/; as root. K=kubernetes selects, RELEASE=0.2
	@# Packages run on a bare system, so both binaries need the static RocksDB.
	@$(MAKE) --no-print-directory setup-released ROCKSDB=source KVDB_RELEASES=$(KVDB_RELEASES)/static
	@KVDB_RELEASED=$(KVDB_RELEASES)/static/kvdb-$(RELEASE) deploy/test/run.sh $(KVDB_BIN) $(if $(K),-k $(K))

# --- Inject faults

# The binary with planted bugs and failpoints.
MUTANTS_BIN := $(KVDB_BIN)-mutants
JEPSEN = $(if $(FAILPOINTS),KVDB_BIN=$(MUTANTS_BIN)) $(ISOLATED) $(CARGO_TARGET_DIR)/$(PROFILE)/jepsen
JEPSEN_BUILD := $(if $(FAILPOINTS),build-mutants,build) setup-lab
REPORTS ?= .kvdb/jepsen
comma_flag = $(if $($(1)),--$(2) $($(1)))

.PHONY: jepsen
jepsen: $(JEPSEN_BUILD) $(if $(filter mixed,$(KNOBS)),setup-released) ## Run a fault campaign, 10 minutes; MINUTES=n SEED=n FAULTS=a,b WORKLOADS=a,b NODES=n FAILPOINTS=1 KNOBS=bench|mixed|moves PROGRESS=1
	@$(JEPSEN) run --reports $(REPORTS) --minutes $(or $(MINUTES),$(if $(LONG),240,10)) \
		$(call comma_flag,SEED,seed) $(call comma_flag,FAULTS,faults) $(call comma_flag,NODES,nodes) \
		$(call comma_flag,WORKLOADS,workloads) $(call comma_flag,HISTORIES,histories) $(call comma_flag,SECONDS,seconds) \
		$(call comma_flag,KNOBS,knobs) $(if $(PROGRESS),--progress) $(call comma_flag,LOAD,load) $(call comma_flag,RTT,rtt)

SHORT_SEED := 20261124
SHORT = $(JEPSEN) run --seed $(SHORT_SEED) --seconds 20

# The campaigns of each tier, always with the same faults. Several at a time: each has its own namespaces, and limits its request rate.
TOGETHER := --no-print-directory --jobs 4 --keep-going --output-sync
.PHONY: short-campaigns nightly-campaigns release-campaigns
short-campaigns: build setup-lab setup-released
	@$(MAKE) $(TOGETHER) campaign-ci mixed-campaign-$(LATEST_RELEASE)

nightly-campaigns: build setup-lab
	@$(MAKE) $(TOGETHER) $(addprefix campaign-,nightly progress jobs indexes moves coordination distance slow-reads resolver)
	@$(MAKE) --no-print-directory campaign-overload
	@# This runs several clusters at full speed, which would starve the campaigns. Seven seeds take every kind of step.
	@$(OPERATIONS) --seeds 7
	@$(OPERATIONS) --seeds 1 --setup continuous,s3 --steps full

release-campaigns: build setup-lab setup-all-released
	@$(MAKE) $(TOGETHER) $(addprefix mixed-campaign-,$(filter-out $(LATEST_RELEASE),$(RELEASES)))

ONE_HISTORY := --seed $(SHORT_SEED) --histories 1 --nodes 3
CAMPAIGN.ci := --seed $(SHORT_SEED) --histories 2
CAMPAIGN.nightly := --seed 20261126 --histories 2
CAMPAIGN.progress := $(ONE_HISTORY) --progress --faults partition-leader --load idle --rtt 200
CAMPAIGN.overload := $(ONE_HISTORY) --progress --faults overload --load idle --rtt 0
CAMPAIGN.resolver := $(ONE_HISTORY) --progress --faults slow-resolver --load idle --rtt 0
CAMPAIGN.distance := $(ONE_HISTORY) --workloads register,counter,append --faults distance,pause-leader,partition-leader,rolling-restart
CAMPAIGN.slow-reads := $(ONE_HISTORY) --workloads idempotent,append,bank,set --faults slow-reads,kill-leader,rolling-restart
CAMPAIGN.jobs := $(ONE_HISTORY) --workloads jobs,watch,app,half
CAMPAIGN.indexes := $(ONE_HISTORY) --workloads indexes,live,cache
CAMPAIGN.moves := $(ONE_HISTORY) --knobs moves --workloads idempotent,append,fencing,cache
CAMPAIGN.coordination := $(ONE_HISTORY) --workloads fencing,queue --faults kill-leader,pause-leader,partition-leader,clock-jump

campaign-%:
	@$(JEPSEN) run --seconds 20 --reports $(REPORTS)-$* $(or $(CAMPAIGN.$*),$(error there is no campaign `$*`))

# Most upgrades start from the latest release.
mixed-campaign-%:
	@KVDB_RELEASED=$(KVDB_RELEASES)/kvdb-$* $(SHORT) --reports $(REPORTS)-mixed-$* --knobs mixed --nodes 3 \
		--histories $(if $(filter $(LATEST_RELEASE),$*),2,1)

.PHONY: faults
faults: $(JEPSEN_BUILD) ## Check that each kind of fault can be injected and removed; FAULTS=a,b NODES=n FAILPOINTS=1
	@$(JEPSEN) faults $(call comma_flag,FAULTS,only) $(call comma_flag,NODES,nodes) $(call comma_flag,SEED,seed)

OPERATIONS := $(ISOLATED) $(CARGO_TARGET_DIR)/$(PROFILE)/operations
OPERATIONS_SEEDS := $(or $(SEEDS),$(if $(SEED),1,200))

.PHONY: operations
operations: build setup-nextest ## Test backups, restores, moves and recovery under faults and mistakes; SEEDS=200 SEED=n SETUP=a,b STEPS=a,b
	@$(OPERATIONS) --seeds $(OPERATIONS_SEEDS) \
		$(call comma_flag,SEED,seed) $(call comma_flag,SETUP,setup) $(call comma_flag,STEPS,steps)
ifeq ($(SETUP)$(STEPS),)
	@# Each seed of the mistakes runs every command many times, so a tenth as many are enough.
	@KVDB_TEST_SIZE=$$((($(OPERATIONS_SEEDS) + 9) / 10)) $(NEXTEST) --test cluster --profile fuzz moves::mistakes
endif

.PHONY: build-mutants
build-mutants: build
	@cargo build $(WORKSPACE) --bin kvdb --features kvdb/mutants
	@cp --remove-destination $(KVDB_BIN) $(MUTANTS_BIN)
	@cargo build $(WORKSPACE) --bin kvdb # restores the binary without bugs

.PHONY: mutants mutants-campaign mutants-operations
mutants: build-mutants setup-lab $(if $(filter-out campaign,$(or $(BY),all)),setup-all-released) ## Check that the campaigns catch planted bugs; BY=campaign|operations, and with the first MUTANTS=a,b
	@.ci/steps.sh mutants $(addprefix mutants-,$(or $(BY),campaign operations))

# In three parts at once, because a campaign mostly waits. Named mutants run one after the other.
mutants-campaign:
	@$(MAKE) --no-print-directory --jobs 3 --keep-going $(addprefix mutants-part-,$(if $(MUTANTS),0,0 1 2))

mutants-part-%: FAILPOINTS := 1
mutants-part-%:
	@$(JEPSEN) mutants --part $* --parts $(if $(MUTANTS),1,3) --reports $(REPORTS)/mutants --seconds $(or $(SECONDS),16) \
		$(call comma_flag,MUTANTS,only) $(call comma_flag,MINUTES,minutes) $(call comma_flag,SEED,seed)

# The known faults of 0.2, and a planted bug for each invariant.
mutants-operations:
	@KVDB_RELEASED=$(KVDB_RELEASES)/kvdb-0.2 $(OPERATIONS) --find released
	@KVDB_BIN=$(MUTANTS_BIN) $(OPERATIONS) --find mutants

.PHONY: fuzz
fuzz: setup setup-nextest ## Test generated requests, scripts and bytes under AddressSanitizer, 5 minutes; MINUTES=n CASES=n SEED=n T=memory
	@.ci/fuzz.sh $(or $(MINUTES),5) $(or $(CASES),500) $(or $(T),fuzz) $(SEED)

# --- Measure

# Measures the release build, unless the command line names a PROFILE.
BENCH_PROFILE := $(if $(filter command,$(origin PROFILE)),$(PROFILE),release)
BENCH := $(ISOLATED) $(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/bench
KVDB_RELEASED_FAST ?= $(KVDB_RELEASES)/kvdb-$(LATEST_RELEASE)-optimised$(if $(filter 0,$(PGO)),-without-pgo)

.PHONY: build-bench
build-bench: setup setup-release
	@$(call profile_flags,$(BENCH_PROFILE)) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --bin bench --profile $(BENCH_PROFILE)

.PHONY: bench
bench: $(if $(LIST),setup,setup setup-bench build-bench) ## Compare KVdb with other databases, about 100 minutes; QUICK=1: minutes, ROWS=a,b LIST=1 ROUNDS=n SECONDS=n PGO=0 RESUME=1
ifdef LIST
	@cargo build $(WORKSPACE) --bin bench
	@$(CARGO_TARGET_DIR)/$(PROFILE)/bench rows
else
	@$(if $(or $(findstring released,$(ROWS)),$(if $(ROWS),,all)),$(RELEASE_ENV) .ci/setup/released.sh bench $(LATEST_RELEASE) $(KVDB_RELEASED_FAST))
	@# make forwards signals to the process that it started: `exec` makes that the benchmark, not a shell.
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb KVDB_RELEASED=$(KVDB_RELEASED_FAST) $(BENCH) run $(if $(QUICK),--quick) \
		$(if $(RESUME),--resume) $(call comma_flag,ROWS,rows) $(call comma_flag,ROUNDS,rounds) $(call comma_flag,SECONDS,seconds)
endif

.PHONY: soak
soak: build-bench ## Check that throughput, latency, memory and disk do not drift under load, 30 minutes; MINUTES=n PGO=0
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb $(BENCH) soak $(call comma_flag,MINUTES,minutes)

.PHONY: scale
scale: setup setup-release ## Replace a node, back up, scrub and restore with much data; as root. GIB=6 MEMORY=1024 (MiB per node, 0: no limit)
	@$(RELEASE_CARGO) build --locked --workspace --bin kvdb --bin scale --profile $(BENCH_PROFILE)
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb $(ISOLATED) $(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/scale \
		$(call comma_flag,GIB,gib) $(call comma_flag,MEMORY,memory-mib)

OPTIMIZED := $(CARGO_TARGET_DIR)/optimized/test-release
INSTRUCTIONS := $(OPTIMIZED)/instructions
PAIRED := $(ISOLATED) python3 cluster-tests/bench/paired.py $(OPTIMIZED)/kvdb

.PHONY: bench-loop
bench-loop: setup ## Compare CPU time by thread and allocations with a baseline; SAVE=1 makes this build the baseline, BASE=path LOADS=a,b ROUNDS=n SECONDS=n
	@.ci/optimized.sh --bin kvdb
	@if [ -n '$(SAVE)' ] || [ ! -e $(OPTIMIZED)/baseline ]; then cp $(OPTIMIZED)/kvdb $(OPTIMIZED)/baseline; echo 'saved this build as the default baseline'; fi
	@$(PAIRED) --baseline $(or $(BASE),$(OPTIMIZED)/baseline) $(call comma_flag,LOADS,loads) $(call comma_flag,ROUNDS,rounds) $(call comma_flag,SECONDS,seconds)

.PHONY: bench-check
bench-check: setup setup-valgrind ## Check that calls need no more instructions and allocations than before; P=script UPDATE=1 SHOW=script_transfer
	@.ci/optimized.sh --bin kvdb --bin instructions
ifdef SHOW
	@mkdir -p .kvdb
	@$(INSTRUCTIONS) profile $(SHOW) .kvdb/profile
	@callgrind_annotate --auto=no --inclusive=$(if $(INCLUSIVE),yes,no) .kvdb/profile
else
	@$(INSTRUCTIONS) $(if $(UPDATE),baseline,check $(P))
	@$(if $(P),,$(PAIRED) --check)
endif

# --- Change the code

.PHONY: fix
fix: setup ## Format the code, and apply clippy's automatic fixes
	@cargo clippy $(WORKSPACE) --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all

.PHONY: golden
golden: setup setup-nextest ## Update the expected output of the golden scripts; read the difference
	@UPDATE_GOLDENFILES=1 $(NEXTEST) --tests -E 'package(kvdb*)'
	@git --no-pager diff --stat

.PHONY: dashboard
dashboard: setup ## Generate deploy/monitoring/dashboard.json from cluster-tests/tests/cluster/dashboards/content.rs
	@UPDATE_GOLDENFILES=1 cargo test $(WORKSPACE) --test cluster -- made_from

.PHONY: screenshots
screenshots: binary setup-clients ## Capture the manual's picture of the console, and every screen into .kvdb/screenshots
	@PYTHONDONTWRITEBYTECODE=1 $(ISOLATED) $(KVDB_TOOLS)/outside/bin/python cluster-tests/tests/outside/console/screenshots.py

.PHONY: reference
reference: binary ## Generate deploy/kvdb.toml and docs/reference/options.md from the table of options
	@.ci/reference.sh >deploy/kvdb.toml.new
	@mv deploy/kvdb.toml.new deploy/kvdb.toml
	@.ci/options.sh >docs/reference/options.md

.PHONY: clean
clean: stop ## Stop the cluster and delete its data; keeps builds, which other clones use
	@rm -rf .kvdb
