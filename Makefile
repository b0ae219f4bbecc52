# All tasks have a target here; `make help` lists them. CI runs the same targets (.ci/run).

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# RocksDB is built once per machine, and the target directory is outside of the checkout, so a second clone
# builds fast. `--env` only prints these paths; `make setup` does the work.
where := $(shell PGO='$(PGO)' deploy/setup.sh --env)
ifneq ($(.SHELLSTATUS),0)
$(error cannot build, see the message above)
endif
$(foreach pair,$(where),$(eval export $(pair)))

# Profile of the local cluster and of the cluster tests: with debug assertions, and only as much optimised as is quick.
PROFILE := test-release
export KVDB_BIN := $(CARGO_TARGET_DIR)/$(PROFILE)/kvdb
export PATH := $(KVDB_TOOLS)/bin:$(PATH)
LATEST_RELEASE := 0.3
# The release that mixed-version campaigns and the package test start from.
export KVDB_RELEASED ?= $(KVDB_RELEASES)/kvdb-$(or $(RELEASE),$(LATEST_RELEASE))
# With the whole workspace and one profile, each dependency has the same features everywhere and is compiled once.
WORKSPACE := --locked --workspace --profile $(PROFILE)
# Unit tests compile the whole crate again; optimising it would take longer than running them.
UNOPTIMISED := --config profile.$(PROFILE).package.kvdb.opt-level=0
NEXTEST := .ci/nextest.sh --workspace --cargo-profile $(PROFILE) $(UNOPTIMISED)
# Tests must not inherit the user's KVDB_, proxy and AWS variables. .ci/nextest.sh and deploy/test/run.sh use it too.
ISOLATED := .ci/isolated.sh
CLUSTER := $(ISOLATED) deploy/cluster.sh

.PHONY: help
help: ## List all targets
	@sed -n -e 's/^# --- \(.*\)/|\1/p' -e 's/^\([a-z-]*\):[^#]*## \(.*\)/\1|\2/p' $(firstword $(MAKEFILE_LIST)) \
		| while IFS='|' read -r name what; do \
			if [ -n "$$name" ]; then printf '  make %-16s %s\n' "$$name" "$$what"; else printf '\n%s\n' "$$what"; fi; \
		done

.PHONY: setup
setup: ## Install missing tools and build RocksDB, once per machine; other targets run this
	@deploy/setup.sh

# --- Run

.PHONY: cluster
cluster: binary ## Start three nodes on this machine, with the example scripts and app; Ctrl-C stops them. TLS=1: with TLS
	@TLS='$(TLS)' $(CLUSTER) up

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
run: binary ## Start one node on 127.0.0.1:7400, with its data in .kvdb/single
	@$(KVDB_BIN) start --data .kvdb/single

# --- Build

.PHONY: binary
binary: setup
	@[ -e $(KVDB_BIN) ] || echo 'building KVdb once (about 11 minutes on 2 cores)' >&2
	@cargo build $(WORKSPACE) --bin kvdb

.PHONY: build
build: setup ## Build the binary and the tools of the tests
	@cargo build $(WORKSPACE) --bin kvdb --bin jepsen --bin operations --example corrupt-row

# Releases, and all that is measured, take RocksDB with every optimisation, and need no library of the system's but glibc's.
RELEASE_ENV := env -u ZSTD_SYS_USE_PKG_CONFIG ROCKSDB_LIB_DIR=$(ROCKSDB_RELEASE_LIB_DIR)
RELEASE_CARGO := $(RELEASE_ENV) cargo

.PHONY: setup-release
setup-release:
	@deploy/setup.sh --release

# The flags of a release; other profiles have none.
profile_flags = flags=$$($(if $(filter release,$(1)),$(RELEASE_ENV) deploy/profile.sh,:)) && RUSTFLAGS="$${RUSTFLAGS:-} $$flags"

.PHONY: release
release: setup setup-release ## Build the release binary, and print its path
	@$(call profile_flags,release) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --release
	@echo "$(CARGO_TARGET_DIR)/release/kvdb"

.PHONY: setup-package
setup-package:
	@deploy/setup.sh --package

# Packs the release build, unless the command line names a PROFILE.
PACKAGE_PROFILE := $(if $(filter command,$(origin PROFILE)),$(PROFILE),release)

.PHONY: package
package: setup setup-release setup-package ## Make a Debian package, a tarball and a container image of the release binary
	@$(call profile_flags,$(PACKAGE_PROFILE)) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --profile $(PACKAGE_PROFILE)
	@deploy/package/build.sh $(CARGO_TARGET_DIR)/$(PACKAGE_PROFILE)/kvdb

# --- Check

.PHONY: quick
quick: fmt clippy lint build setup-nextest setup-tests ## Run before a commit: formatting, linters, unit tests, the HTTP contract and the manual's examples
	@$(NEXTEST) --tests -E 'not binary(cluster) | test(/^(edge|commands|docs|scripts|released::interface)::/)'

.PHONY: test
test: build setup-nextest setup-s3 setup-tests ## Run the unit tests and the cluster tests
	@$(NEXTEST) --tests

.PHONY: check
check: ## Run everything that CI runs; needs root and the git history
	@.ci/run

.PHONY: unit
unit: setup setup-nextest ## Run the unit tests; T=executor selects by name
	@$(NEXTEST) --tests -E 'kind(lib)' $(T)

.PHONY: cluster-test
cluster-test: build setup-nextest setup-s3 setup-tests ## Run the cluster tests; T=failover selects by name, V=1 shows their output
	@$(NEXTEST) --test cluster $(if $(T),--ignore-default-filter $(T)) $(if $(V),--no-capture)

.PHONY: test-extra
test-extra: build setup-nextest setup-released setup-clients ## Test upgrades from the releases, real clients, outside suites and the benchmark's code
	@.ci/nextest.sh --workspace --exclude kvdb --cargo-profile $(PROFILE) \
		--lib --test cluster --test end --ignore-default-filter -E 'not default()' $(T)

.PHONY: lint
lint: ## Lint and type-check shell, Python and JavaScript files
	@deploy/setup.sh --lint
	@deploy/tools.sh packages .ci/lint
	@.ci/lint.sh

.PHONY: lint-test
lint-test: lint
	@.ci/lint/test.sh

.PHONY: fmt
fmt: ## Check the formatting
	@cargo fmt --all --check

.PHONY: clippy
clippy: setup ## Run clippy; a warning is an error
	@cargo clippy $(WORKSPACE) --all-targets -- -D warnings

.PHONY: docs
docs: setup ## Build the API documentation; a warning is an error
	@RUSTDOCFLAGS='-D warnings' cargo doc $(WORKSPACE) --no-deps --document-private-items

.PHONY: deny
deny: setup-deny ## Check licences, banned crates and sources with cargo-deny
	@cargo deny --locked check --hide-inclusion-graph bans licenses sources

.PHONY: advisories
advisories: setup-deny ## Check for known vulnerabilities with cargo-deny; downloads their list
	@cargo deny --locked check advisories

.PHONY: tidy
tidy: ## Check the architecture: imports between modules, lengths of files and functions
	@cargo test --locked --quiet --profile $(PROFILE) --package tidy --test tidy

.PHONY: setup-deny setup-nextest setup-tests setup-s3 setup-released setup-clients
setup-deny:
	@deploy/tools.sh crate cargo-deny 0.18.9

setup-nextest:
	@deploy/tools.sh crate cargo-nextest 0.9.128

# Tests report what these four could not install as skipped.
setup-tests:
	@deploy/setup.sh --tests

setup-s3:
	@deploy/setup.sh --python && deploy/tools.sh packages cluster-tests/tests/s3 || echo 'setup: the S3 tests will be skipped' >&2

setup-released: binary
	@deploy/setup.sh --released

setup-clients: setup-s3
	@deploy/setup.sh --clients
	@deploy/tools.sh conda rclone 1.65 || echo 'setup: install rclone 1.65 or later, or its test will be skipped' >&2
	@deploy/tools.sh packages cluster-tests/tests/outside || echo 'setup: the outside suites will be skipped' >&2

.PHONY: smoke
smoke: binary ## Test a cluster end to end, and kill its leader; half a minute
	@$(CLUSTER) smoke

.PHONY: package-test
package-test: binary setup-package ## Test the packages, the image and the manifests of deploy/; as root. K=kubernetes selects, RELEASE=0.2
	@deploy/setup.sh --deploy
	@deploy/tools.sh conda rclone 1.65 || echo 'setup: install rclone 1.65 or later, or its test will be skipped' >&2
	@deploy/setup.sh --released
	@deploy/test/run.sh $(KVDB_BIN) $(if $(K),-k $(K))

# --- Count instructions

.PHONY: setup-valgrind
setup-valgrind: setup
	@deploy/setup.sh --valgrind

INSTRUCTIONS := $(CARGO_TARGET_DIR)/counted/instructions

.PHONY: instructions
instructions: setup setup-release setup-valgrind
	@$(RELEASE_CARGO) build --locked --package bench --bin instructions --profile counted

.PHONY: bench-micro
bench-micro: setup setup-release ## Measure the time of each stage of a call, with criterion; P=script selects by name
	@$(RELEASE_CARGO) bench --locked --package bench --bench road -- $(P)

.PHONY: bench-check
bench-check: instructions ## Check that no stage of a call executes more instructions than before; P=script selects
	@$(INSTRUCTIONS) check $(P)

.PHONY: bench-baseline
bench-baseline: instructions ## Count the instructions again, and store them for bench-check
	@$(INSTRUCTIONS) baseline

.PHONY: bench-profile
bench-profile: instructions ## Show where a stage spends its instructions; P=script_transfer
	@mkdir -p .kvdb
	@$(INSTRUCTIONS) profile $(or $(P),script_transfer) .kvdb/profile
	@callgrind_annotate --auto=no --inclusive=$(if $(INCLUSIVE),yes,no) .kvdb/profile

# --- Inject faults

# Installs the tools of the fault campaigns: network filters, tracing, disk images.
.PHONY: setup-lab
setup-lab: setup
	@deploy/setup.sh --lab

JEPSEN := $(ISOLATED) $(CARGO_TARGET_DIR)/$(PROFILE)/jepsen
REPORTS ?= .kvdb/jepsen
comma_flag = $(if $($(1)),--$(2) $($(1)))

.PHONY: jepsen
jepsen: build setup-lab $(if $(filter mixed,$(KNOBS)),setup-released) ## Run a fault campaign, 10 minutes; MINUTES=n SEED=n FAULTS=a,b WORKLOADS=a,b NODES=n KNOBS=bench|mixed RELEASE=0.2, LONG=1: hours
	@$(JEPSEN) run --reports $(REPORTS) --minutes $(or $(MINUTES),$(if $(LONG),240,10)) \
		$(call comma_flag,SEED,seed) $(call comma_flag,FAULTS,faults) $(call comma_flag,NODES,nodes) \
		$(call comma_flag,WORKLOADS,workloads) $(call comma_flag,HISTORIES,histories) $(call comma_flag,SECONDS,seconds) \
		$(call comma_flag,KNOBS,knobs)

SHORT = $(JEPSEN) run --seed 20261124 --seconds 20

# Two at a time: a campaign has its own namespaces, and limits its request rate.
.PHONY: jepsen-short
jepsen-short: build setup-lab setup-released ## Run the fault campaigns of CI, under three minutes; always the same faults
	@$(MAKE) --no-print-directory --jobs 2 --keep-going --output-sync short-campaign short-mixed-0.3 short-mixed-0.2 short-mixed-0.1

short-campaign:
	@$(SHORT) --reports $(REPORTS) --minutes 2

# Four histories in all take as long as the campaign beside them. Most upgrades start from the latest release.
short-mixed-%:
	@KVDB_RELEASED=$(KVDB_RELEASES)/kvdb-$* $(SHORT) --reports $(REPORTS)-mixed-$* --knobs mixed --nodes 3 \
		--histories $(if $(filter $(LATEST_RELEASE),$*),2,1)

.PHONY: faults
faults: build setup-lab ## Check that each kind of fault can be injected and removed; FAULTS=a,b NODES=n
	@$(JEPSEN) faults $(call comma_flag,FAULTS,only) $(call comma_flag,NODES,nodes) $(call comma_flag,SEED,seed)

OPERATIONS := $(ISOLATED) $(CARGO_TARGET_DIR)/$(PROFILE)/operations

.PHONY: operations
operations: build ## Test backups, restores and recovery under faults; SEEDS=200 SEED=n SETUP=a,b STEPS=a,b
	@$(OPERATIONS) --seeds $(or $(SEEDS),$(if $(SEED),1,200)) \
		$(call comma_flag,SEED,seed) $(call comma_flag,SETUP,setup) $(call comma_flag,STEPS,steps)

.PHONY: operations-short
operations-short: build ## Run the first seeds of that campaign, as CI does
	@$(OPERATIONS) --seeds 12

.PHONY: operations-bugs
operations-bugs: build-mutants setup-released ## Check that it finds the known faults of 0.2, and a planted bug for each invariant
	@KVDB_BIN=$(KVDB_RELEASES)/kvdb-0.2 $(OPERATIONS) --find released
	@KVDB_BIN=$(KVDB_BIN)-mutants $(OPERATIONS) --find mutants

.PHONY: build-mutants
build-mutants: build
	@cargo build $(WORKSPACE) --bin kvdb --features kvdb/mutants
	@cp $(CARGO_TARGET_DIR)/$(PROFILE)/kvdb $(CARGO_TARGET_DIR)/$(PROFILE)/kvdb-mutants
	@cargo build $(WORKSPACE) --bin kvdb # restores the binary without bugs

.PHONY: mutants
mutants: build-mutants setup-lab ## Check that the tests find planted bugs; MUTANTS=a,b, MINUTES=n for each
	@KVDB_BIN=$(CARGO_TARGET_DIR)/$(PROFILE)/kvdb-mutants $(JEPSEN) mutants --reports $(REPORTS)/mutants \
		$(call comma_flag,MUTANTS,only) $(call comma_flag,MINUTES,minutes) $(call comma_flag,SEED,seed)

APP_BUGS := push-in-two-entries=apps::push::callers_never private-callable=apps::push::pushed_scripts \
	version-gate-open=upgrade::apps_wait password-result-reused=apps::logins::a_password_call \
	job-removed-later=apps::jobs::a_job_commits no-rollback=apps::jobs::a_failing_job main-as-target=apps::jobs::only_the_owner \
	no-job-scan=apps::jobs::a_new_leader next-run-from-now=apps::jobs::repeating_jobs cluster-id-ignored=apps::jobs::copies \
	job-version-unchecked=apps::sends::a_late_response send-before-claim=apps::sends::a_request_is_sent \
	failed-reply-resends=apps::sends::a_failing_reply ip-literal-unchecked=apps::sends::nothing_is_sent

.PHONY: app-bugs
app-bugs: build-mutants setup-nextest setup-released ## Check that the tests of apps find planted bugs
	@for bug in $(APP_BUGS); do \
		output=$$(KVDB_BIN=$(CARGO_TARGET_DIR)/$(PROFILE)/kvdb-mutants KVDB_MUTANT=$${bug%=*} \
			$(NEXTEST) --test cluster --ignore-default-filter $${bug#*=} || true); \
		grep -A1 -m1 'panicked at' <<<"$$output" || { echo "$${bug%=*} NOT CAUGHT"; exit 1; }; \
		echo "$${bug%=*} caught by $${bug#*=}"; \
	done

.PHONY: fuzz
fuzz: setup setup-nextest ## Test generated requests, scripts and bytes under AddressSanitizer, 5 minutes; MINUTES=n CASES=n SEED=n T=memory
	@.ci/fuzz.sh $(or $(MINUTES),5) $(or $(CASES),500) $(or $(T),fuzz) $(SEED)

# --- Measure

# Measures the release build, unless the command line names a PROFILE.
BENCH_PROFILE := $(if $(filter command,$(origin PROFILE)),$(PROFILE),release)
BENCH := $(ISOLATED) $(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/bench

.PHONY: setup-bench
setup-bench: setup
	@deploy/setup.sh --bench
	@deploy/tools.sh conda valkey-server 9.0 || echo 'setup: install Valkey 9 or micromamba, or its rows will fail' >&2

.PHONY: build-bench
build-bench: setup setup-release
	@$(call profile_flags,$(BENCH_PROFILE)) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --bin bench --profile $(BENCH_PROFILE)

.PHONY: bench
bench: setup-bench build-bench ## Compare KVdb with etcd and Valkey, about an hour; QUICK=1: minutes, ROWS=a,b ROUNDS=n SECONDS=n PGO=0
	@$(if $(or $(findstring released,$(ROWS)),$(if $(ROWS),,all)),deploy/setup.sh --released-fast)
	@# make forwards signals to the process that it started: `exec` makes that the benchmark, not a shell.
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb KVDB_RELEASED=$(KVDB_RELEASED_FAST) $(BENCH) run $(if $(QUICK),--quick) \
		$(call comma_flag,ROWS,rows) $(call comma_flag,ROUNDS,rounds) $(call comma_flag,SECONDS,seconds)

.PHONY: soak
soak: build-bench ## Check that throughput, latency, memory and disk do not drift under load, 30 minutes; MINUTES=n PGO=0
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb $(BENCH) soak $(call comma_flag,MINUTES,minutes)

.PHONY: bench-rows
bench-rows: setup ## List the rows of `make bench`
	@cargo build $(WORKSPACE) --bin bench
	@$(CARGO_TARGET_DIR)/$(PROFILE)/bench rows

# --- Change the code

.PHONY: fix
fix: setup ## Format the code, and apply clippy's automatic fixes
	@cargo clippy $(WORKSPACE) --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all

.PHONY: golden
golden: setup setup-nextest ## Update the expected output of the golden scripts; read the difference
	@UPDATE_GOLDENFILES=1 $(NEXTEST) --tests -E 'package(kvdb)'
	@git --no-pager diff --stat

.PHONY: dashboard
dashboard: setup ## Generate deploy/monitoring/dashboard.json from cluster-tests/tests/cluster/dashboards/content.rs
	@UPDATE_GOLDENFILES=1 cargo test $(WORKSPACE) --test cluster -- made_from

.PHONY: screenshots
screenshots: binary setup-clients ## Capture the README's picture of the console, and every screen into .kvdb/screenshots
	@PYTHONDONTWRITEBYTECODE=1 $(ISOLATED) $(KVDB_TOOLS)/outside/bin/python cluster-tests/tests/outside/console/screenshots.py

.PHONY: reference
reference: binary ## Generate deploy/kvdb.toml from the table of options
	@deploy/reference.sh >deploy/kvdb.toml.new
	@mv deploy/kvdb.toml.new deploy/kvdb.toml

.PHONY: clean
clean: stop ## Stop the cluster and delete its data; keeps builds, which other clones use
	@rm -rf .kvdb
