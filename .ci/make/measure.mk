# Benchmarks.

# --- Measure

# Measures the release build, unless the command line names a PROFILE.
BENCH_PROFILE := $(if $(filter command,$(origin PROFILE)),$(PROFILE),release)
BENCH := $(ISOLATED) $(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/bench
KVDB_RELEASED_FAST ?= $(KVDB_RELEASES)/kvdb-$(LATEST_RELEASE)-optimised$(if $(filter 0,$(PGO)),-without-pgo)
# The `-released` rows give a verdict only if both binaries have the same note of how they were built.
BUILD_NOTE := $(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb.build
# The latest release is built like a release of this version, so a new binary gets a copy of that note.
BUILD_RELEASED = [ -x $(KVDB_RELEASED_FAST) ] || { $(RELEASE_ENV) .ci/setup/released.sh bench $(LATEST_RELEASE) $(KVDB_RELEASED_FAST) \
	$(if $(filter release,$(BENCH_PROFILE)),&& cp $(BUILD_NOTE) $(KVDB_RELEASED_FAST).build); }

.PHONY: build-bench
build-bench: setup setup-release
	@$(call profile_flags,$(BENCH_PROFILE)) $(RELEASE_CARGO) build --locked --workspace --bin kvdb --bin bench --profile $(BENCH_PROFILE) \
		&& echo "profile $(BENCH_PROFILE) $$([ -n "$$flags" ] && echo with || echo without) PGO" >$(BUILD_NOTE)

.PHONY: bench
bench: $(if $(LIST),setup,setup setup-bench build-bench) ## Compare KVdb with other databases, about 100 minutes; QUICK=1: minutes, ROWS=a,b LIST=1 ROUNDS=n SECONDS=n PGO=0 RESUME=1
ifdef LIST
	@cargo build $(WORKSPACE) --bin bench
	@$(CARGO_TARGET_DIR)/$(PROFILE)/bench rows
else
	@$(if $(or $(findstring released,$(ROWS)),$(if $(ROWS),,all)),$(BUILD_RELEASED))
	@# make forwards signals to the process that it started: `exec` makes that the benchmark, not a shell.
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb KVDB_RELEASED=$(KVDB_RELEASED_FAST) $(BENCH) run $(if $(QUICK),--quick) \
		$(if $(RESUME),--resume) $(call comma_flag,ROWS,rows) $(call comma_flag,ROUNDS,rounds) $(call comma_flag,SECONDS,seconds)
endif

.PHONY: soak
soak: build-bench ## Check that throughput, latency, memory and disk do not drift under load, 30 minutes; MINUTES=n PGO=0
	@exec env KVDB_BIN=$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb $(BENCH) soak $(call comma_flag,MINUTES,minutes)

.PHONY: scale
scale: setup setup-release ## Replace a node, back up, scrub, compact and restore with much data; as root. GIB=6 MEMORY=1024 (MiB per node, 0: no limit)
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

# The node is optimized too, because a client that waits longer wakes up with colder caches.
.PHONY: bench-clients
bench-clients: setup setup-bench-clients ## Compare the CPU time of the clients with 0.9 and with other clients, two minutes; BIN=path ROUNDS=n SECONDS=n
	@$(if $(HAS_BIN),,.ci/optimized.sh --bin kvdb)
	@cargo build --locked --release --package kvdb-client --example bench_driver
	@exec env PYTHONPATH=cluster-tests/bench $(ISOLATED) $(KVDB_TOOLS)/clients/bin/python -m clients $(if $(HAS_BIN),$(RUN_BIN),$(OPTIMIZED)/kvdb) \
		--rust $(CARGO_TARGET_DIR)/release/examples/bench_driver $(call comma_flag,ROUNDS,rounds) $(call comma_flag,SECONDS,seconds)

# A binary from BIN may be built in any way, so it is not compared with the latest release by default.
BULK_BASE = $(or $(BASE),$(if $(HAS_BIN),,$(KVDB_RELEASED_FAST)))

.PHONY: bench-bulk
bench-bulk: export PGO := $(or $(PGO),0)
bench-bulk: setup-bench-clients $(if $(HAS_BIN),,build-bench) ## Compare the bulk commands with the latest release and PostgreSQL; BIN=path BASE=path ROWS=n NODES=1 ONLY=a,b ROUNDS=n POSTGRES=0 LATENCY=1
	@$(if $(or $(HAS_BIN),$(BASE)),,$(BUILD_RELEASED))
	@exec env PYTHONPATH=cluster-tests/bench $(ISOLATED) $(KVDB_TOOLS)/clients/bin/python -m bulk \
		$(if $(HAS_BIN),$(RUN_BIN),$(CARGO_TARGET_DIR)/$(BENCH_PROFILE)/kvdb) $(call comma_flag,BULK_BASE,base) \
		$(call comma_flag,ROWS,rows) $(call comma_flag,NODES,nodes) $(call comma_flag,ONLY,only) $(call comma_flag,ROUNDS,rounds) \
		$(if $(filter 0,$(POSTGRES)),--no-postgres) $(if $(LATENCY),--latency)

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
