# Updates generated files.

# --- Change the code

.PHONY: golden
golden: setup setup-nextest ## Update the expected output of the golden scripts; read the difference
	@UPDATE_GOLDENFILES=1 $(NEXTEST) --tests -E 'package(kvdb*)'
	@git --no-pager diff --stat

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
