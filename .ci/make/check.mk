# The checks beyond the daily ones.

# --- Check

# One pass over the product. `make clippy` also covers tests, tools, the benchmark and the planted bugs.
.PHONY: quick-clippy quick-test
quick-clippy: setup
	@cargo clippy $(WORKSPACE) --bin kvdb -- -D warnings

quick-test: setup-nextest setup-tests
	@$(NEXTEST) --tests --profile quick

.PHONY: build-tests
build-tests: build setup-nextest
	@cargo nextest run --locked --workspace --cargo-profile $(PROFILE) $(UNOPTIMIZED) --tests --no-run

.PHONY: check-full
check-full: ## Run CI and the nightly checks: the whole outside suites, more campaigns, rustdoc, and the harness's own tests
	@.ci/run test-nightly test-default-election test-overload nightly-campaigns docs check-macos

.PHONY: release-check
release-check: ## Run every check, with fresh seeds or SEED=n; three to four hours, as root
	@seed=$(FRESH_SEED); KVDB_NO_SKIPS=1 .ci/steps.sh release-check advisories "check-full SEED=$$seed" \
		test-full bench-check \
		"fuzz SEED=$$seed" "operations SEED=$$seed SEEDS=40" \
		"jepsen FAILPOINTS=1 MINUTES=5 SEED=$$seed" "jepsen PROGRESS=1 SEED=$$seed" "mutants SEED=$$seed" \
		"mutation SINCE=$$(cat cluster-tests/tests/released/$(LATEST_RELEASE)/commit)" package-test test-shipped

.PHONY: test-heavy
test-heavy: build setup-nextest setup-tests ## Run the heavy tests, and the unit tests of the HTTP layer and the command line
	@KVDB_TEST_IN_MEMORY=1 $(NEXTEST) --tests -E 'test(/_heavy$$/) | package(=kvdb) | package(=kvdb-http)'

.PHONY: test-extra
test-extra: build setup-nextest setup-released setup-clients ## Run the tests that CI adds: time limits, the upgrade from the latest release, samples of the outside suites
	@$(NEXTEST) --tests --profile ci $(T)

.PHONY: test-nightly
test-nightly: build setup-nextest setup-released setup-clients setup-generated ## Run the tests that check-full adds; T=console selects by name
	@$(NEXTEST) --lib --test cluster --test end --profile nightly $(T)

# Fewer tests run at once than in `make test`, because a leader that waits too long for a core is now replaced.
.PHONY: test-default-election
test-default-election: build setup-nextest setup-tests ## Run the cluster tests of `make test test-heavy` with the default election timeout; needs an idle machine
	@KVDB_TEST_DEFAULT_ELECTION=1 $(NEXTEST) --test cluster --test-threads 2 $(T)

# One run for each suite, because each has its own pytest.ini.
.PHONY: test-overload
test-overload: $(RUN_BUILD) setup-tests setup-clients ## Measure overload control on three nodes and through each proxy; needs an idle machine. BIN=path skips the build
	@code=0; for tests in overload proxies/test_overload.py; do \
		KVDB_BIN=$(RUN_BIN) PYTHONDONTWRITEBYTECODE=1 $(ISOLATED) $(KVDB_TOOLS)/outside/bin/pytest -v -s -p no:cacheprovider \
			cluster-tests/tests/outside/$$tests || code=1; \
	done; exit $$code

.PHONY: test-full
test-full: build setup-nextest setup-released setup-clients ## Run the long tests at their full size; other targets run them smaller
	@KVDB_TEST_FULL=1 .ci/nextest.sh --workspace --cargo-profile $(PROFILE) --test cluster --profile full $(T)

# Other targets test a build with assertions. The shipped one has other optimizations and a static RocksDB.
.PHONY: test-shipped
test-shipped: release build setup-nextest setup-tests setup-lab ## Run the HTTP contract and a short fault campaign on the binary of `make release`
	@KVDB_BIN=$(CARGO_TARGET_DIR)/release/kvdb $(NEXTEST) --test cluster -E 'test(/^(http_contract|commands|scripts|contract|released)::/)'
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

.PHONY: check-macos
check-macos: setup ## Type-check the program for macOS
	@.ci/check-macos.sh

.PHONY: docs
docs: setup
	@RUSTDOCFLAGS='-D warnings' cargo doc $(WORKSPACE) --no-deps --document-private-items

# An `async fn` is compiled where it is awaited, and development builds do not optimize the crate `kvdb`.
.PHONY: symbols
symbols: binary ## Check that the crate of the command line compiles none of the server
	@library=$$(cargo build $(WORKSPACE) --bin kvdb --message-format json | grep -o '[^"]*/libkvdb-[0-9a-f]*\.rlib'); \
		nm --demangle --defined-only "$$library" 2>/dev/null | awk '/ [Tt] <?(openraft|kvdb_node::executor|kvdb_http)::/ { found++ } \
		END { if (!NR || found > 50) { print found " functions of the server are compiled in `kvdb`: box their future"; exit 1 } }'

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

.PHONY: setup-released
setup-released: binary
	@.ci/setup/released.sh tests $(LATEST_RELEASE)

.PHONY: smoke
smoke: $(RUN_BUILD) ## Start three nodes, check the examples and a failover, and stop them
	@KVDB_BIN=$(RUN_BIN) $(CLUSTER) smoke

.PHONY: package-test
package-test: setup-package setup-deploy ## Test the packages, the image and the manifests of deploy/; as root. K=kubernetes selects
	@# Packages run on a bare system, so both binaries need the static RocksDB.
	@$(MAKE) --no-print-directory setup-released ROCKSDB=source KVDB_RELEASES=$(KVDB_RELEASES)/static
	@KVDB_RELEASED=$(KVDB_RELEASES)/static/kvdb-$(LATEST_RELEASE) deploy/test/run.sh $(KVDB_BIN) $(if $(K),-k $(K))
