# Fault campaigns, planted bugs and fuzzing.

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

# CI always uses this seed, so that a failure points to the commit.
SHORT_SEED := 20261124
CAMPAIGN_SEED := $(or $(SEED),$(SHORT_SEED))
FRESH_SEED = $(or $(SEED),$$((SRANDOM % 1000000)))
SHORT = $(JEPSEN) run --seed $(SHORT_SEED) --seconds 20

# The campaigns of each tier run several at a time: each has its own namespaces, and limits its request rate.
TOGETHER := --no-print-directory --jobs 4 --keep-going --output-sync
.PHONY: short-campaigns nightly-campaigns
short-campaigns: build setup-lab setup-released
	@$(MAKE) $(TOGETHER) campaign-ci campaign-mixed

# A history draws only a few kinds of faults, so `faults` injects each kind once. The kinds that it lacks have named campaigns.
# `overload` and `operations` run at full speed, which would starve the other campaigns. Seven seeds take every kind of step.
nightly-campaigns: build-mutants setup-lab ## Run the nightly campaigns and every kind of fault, with a fresh seed or SEED=n
	@export SEED=$(FRESH_SEED); echo "to repeat this run: make nightly-campaigns SEED=$$SEED"; \
		.ci/steps.sh "nightly-campaigns SEED=$$SEED" nightly-histories campaign-overload nightly-faults nightly-operations

INCIDENTS := rollback large-packets no-inodes deleted-files clock-years outage
HANGS := sync-hang-one sync-hang-leader disk-hang-leader
.PHONY: nightly-histories nightly-faults nightly-operations
nightly-histories:
	@$(MAKE) $(TOGETHER) $(addprefix campaign-,nightly progress jobs indexes moves coordination distance slow-reads resolver $(HANGS) $(INCIDENTS))

campaign-nightly nightly-faults: FAILPOINTS := 1
nightly-faults:
	@$(JEPSEN) faults --seed $(CAMPAIGN_SEED)

nightly-operations:
	@$(OPERATIONS) --seed $(CAMPAIGN_SEED) --seeds 7
	@$(OPERATIONS) --seed $(CAMPAIGN_SEED) --setup continuous,s3 --steps full

ONE_HISTORY := --seed $(CAMPAIGN_SEED) --histories 1 --nodes 3
CAMPAIGN.ci := --seed $(SHORT_SEED) --histories 2
CAMPAIGN.mixed := --seed $(SHORT_SEED) --histories 2 --knobs mixed --nodes 3
CAMPAIGN.nightly := --seed $(CAMPAIGN_SEED) --histories 2
CAMPAIGN.progress := $(ONE_HISTORY) --progress --faults partition-leader --load idle --rtt 200
CAMPAIGN.overload := $(ONE_HISTORY) --progress --faults overload --load idle --rtt 0
CAMPAIGN.resolver := $(ONE_HISTORY) --progress --faults slow-resolver --load idle --rtt 0
$(foreach fault,$(HANGS),$(eval CAMPAIGN.$(fault) := $(ONE_HISTORY) --progress --faults $(fault) --load idle --rtt 0))
$(foreach fault,$(INCIDENTS),$(eval CAMPAIGN.$(fault) := $(ONE_HISTORY) --workloads register,append,set --faults $(fault)))
CAMPAIGN.distance := $(ONE_HISTORY) --workloads register,counter,append --faults distance,pause-leader,partition-leader,rolling-restart
CAMPAIGN.slow-reads := $(ONE_HISTORY) --workloads idempotent,append,bank,set --faults slow-reads,kill-leader,rolling-restart
CAMPAIGN.jobs := $(ONE_HISTORY) --workloads jobs,watch,app,half
CAMPAIGN.indexes := $(ONE_HISTORY) --workloads indexes,live,cache
CAMPAIGN.moves := $(ONE_HISTORY) --knobs moves --workloads idempotent,append,fencing,cache
CAMPAIGN.coordination := $(ONE_HISTORY) --workloads fencing,queue --faults kill-leader,pause-leader,partition-leader,clock-jump

campaign-%:
	@$(JEPSEN) run --seconds 20 --reports $(REPORTS)-$* $(or $(CAMPAIGN.$*),$(error there is no campaign `$*`))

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
	@$(NEXTEST) --test cluster --profile fuzz operator::erasure
endif

.PHONY: build-mutants
build-mutants: build
	@cargo build $(WORKSPACE) --bin kvdb --features kvdb/mutants
	@cp --remove-destination $(KVDB_BIN) $(MUTANTS_BIN)
	@cargo build $(WORKSPACE) --bin kvdb # restores the binary without bugs

.PHONY: mutants mutants-campaign mutants-operations
mutants: build-mutants setup-lab ## Check that the campaigns catch planted bugs; BY=campaign|operations, and with the first MUTANTS=a,b
	@.ci/steps.sh mutants $(addprefix mutants-,$(or $(BY),campaign operations))

# In three parts at once, because a campaign mostly waits. Named mutants run one after the other.
mutants-campaign:
	@$(MAKE) --no-print-directory --jobs 3 --keep-going $(addprefix mutants-part-,$(if $(MUTANTS),0,0 1 2))

mutants-part-%: FAILPOINTS := 1
mutants-part-%:
	@$(JEPSEN) mutants --part $* --parts $(if $(MUTANTS),1,3) --reports $(REPORTS)/mutants --seconds $(or $(SECONDS),16) \
		$(call comma_flag,MUTANTS,only) $(call comma_flag,MINUTES,minutes) $(call comma_flag,SEED,seed)

# A planted bug for each invariant.
mutants-operations:
	@KVDB_BIN=$(MUTANTS_BIN) $(OPERATIONS) --find-mutants
	@(KVDB_BIN=$(MUTANTS_BIN) KVDB_MUTANT=any-token-calls $(NEXTEST) --test cluster script_tokens 2>&1 || true) | grep 'listed by closed'

.PHONY: simulate
simulate: C := replica
simulate: setup setup-nextest ## Simulate replicas under faults with fresh seeds, 3 minutes; MINUTES=n, SEED=n replays one, MUTANT=name
	@SIMULATION_SEED=$(SEED) SIMULATION_MINUTES=$(MINUTES) SIMULATION_MUTANT=$(MUTANT) \
		.ci/nextest.sh $(ONE_CRATE) --cargo-profile $(PROFILE) --lib --profile fuzz --no-capture simulation::fresh_seeds

.PHONY: mutation
mutation: setup setup-mutation ## Check that the unit tests catch the mutants of cargo-mutants; RESUME=1 ONLY=text SINCE=commit LISTED=1
	@PYTHONDONTWRITEBYTECODE=1 $(ISOLATED) python3 .ci/mutation/run.py $(KVDB_CACHE)/mutation $(if $(RESUME),--resume) \
		$(if $(ONLY),--only '$(ONLY)') $(if $(LISTED),--listed) $(call comma_flag,SINCE,since) $(call comma_flag,SECONDS,seconds)

.PHONY: fuzz
fuzz: setup setup-nextest ## Test generated requests, scripts and bytes under AddressSanitizer, 5 minutes; MINUTES=n CASES=n SEED=n T=memory
	@.ci/fuzz.sh $(or $(MINUTES),5) $(or $(CASES),500) $(or $(T),fuzz) $(SEED)
