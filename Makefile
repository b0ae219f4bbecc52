# The daily targets. The others are in .ci/make/, and `make help` lists the main ones. CI runs the same targets (.ci/run).

include .ci/make/variables.mk

.PHONY: help cluster status kill-leader stop run unit cluster-test quick test check fix

help:
	@sed -n -e 's/^# --- \(.*\)/|\1/p' -e 's/^\([a-z-]*\):[^#]*## \(.*\)/\1|\2/p' $(MAKEFILE_LIST) \
		| awk -F '|' '$$1 == "" { print "\n" $$2; next } { printf "  make %-16s %s\n", $$1, substr($$0, length($$1) + 2) }'

# --- Every day

cluster: $(RUN_BUILD) ## Start three nodes on this machine, with the example scripts and app; Ctrl-C stops them. TLS=1; BIN=path skips the build
	@KVDB_BIN=$(RUN_BIN) TLS='$(TLS)' $(CLUSTER) up

status: ## Show the state of the three nodes, and which one is the leader
	@$(CLUSTER) status

kill-leader: ## Kill the leader with SIGKILL, show the next leader, and restart the node
	@$(CLUSTER) kill-leader

stop: ## Stop a cluster that is still running
	@$(CLUSTER) stop

run: $(RUN_BUILD) ## Start one node on 127.0.0.1:7400, with its data in .kvdb/single
	@bin=$$(KVDB_BIN=$(RUN_BIN) deploy/cluster.sh binary) && exec "$$bin" start --data .kvdb/single

unit: setup setup-nextest ## Run the unit tests; C=engine builds only that crate's, T=limits selects by name
	@.ci/nextest.sh $(if $(C),$(ONE_CRATE),--workspace) --cargo-profile $(PROFILE) $(UNOPTIMIZED) --tests -E 'kind(lib)' \
		$(if $(T),--ignore-default-filter $(T))

cluster-test: build setup-nextest setup-tests ## Run the cluster tests; T=failover selects by name, V=1 shows their output
	@$(NEXTEST) --test cluster $(if $(T),--ignore-default-filter $(T)) $(if $(V),--no-capture)

quick: ## Run before a commit: formatting, clippy, most unit tests, the HTTP contract and the manual's examples
	@.ci/steps.sh quick fmt quick-clippy binary quick-test

# The unit tests of the top two crates would add half to the compile time. The contract and the transcripts cover both crates.
test: build setup-nextest setup-tests ## Run the light unit tests and cluster tests, including a failover and a consistency check
	@compgen -G '$(CARGO_TARGET_DIR)/$(PROFILE)/deps/cluster-*' >/dev/null || echo 'building the tests once: a few minutes on 2 cores' >&2
	@KVDB_TEST_IN_MEMORY=1 $(NEXTEST) --tests --exclude kvdb --exclude kvdb-http -E 'not test(/_heavy$$/)'

check: ## Run everything that CI runs; needs root and the git history
	@.ci/run

fix: setup ## Format the code, and apply clippy's automatic fixes
	@cargo clippy $(WORKSPACE) --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all

include $(addprefix .ci/make/,build.mk check.mk faults.mk measure.mk generate.mk)
