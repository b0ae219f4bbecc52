# Installs the tools, and builds binaries and packages.

# --- Build

# The first installation adds a variable.
.PHONY: setup setup-system
setup: setup-system ## Install missing tools and RocksDB, and configure cargo; other targets run this
	@:$(export_where)

setup-system:
	@.ci/setup/setup.sh
# On macOS, the crate compiles RocksDB itself.
ifeq ($(SYSTEM),Linux)
	@.ci/setup/rocksdb.sh development
endif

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
# jemalloc aborts if the kernel's pages are larger than it was built for, and some arm64 kernels use 64 KiB.
ifeq ($(shell uname -m),aarch64)
RELEASE_ENV += JEMALLOC_SYS_WITH_LG_PAGE=16
endif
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

.PHONY: book
book: setup-book ## Build the manual as a site with search, and print its path
	@deploy/package/book.py target/book

# These targets build the book too.
package package-test test-nightly: setup-book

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
package-clients: setup-client-package ## Make only the packages of the clients
	@PATH=$(KVDB_TOOLS)/package/bin:$(KVDB_TOOLS)/package/node_modules/.bin:$$PATH \
		deploy/package/clients.sh '$(PACKAGES_DIR)'
