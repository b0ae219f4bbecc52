#!/usr/bin/env bash
# Builds optimized binaries incrementally, into $CARGO_TARGET_DIR/optimized. Run it through make.
#
# usage: .ci/optimized.sh --bin NAME...
set -euo pipefail
cd "$(dirname "$0")/.."

# Without the prebuilt RocksDB, the tests use one that is hardly optimized.
if grep -q ROCKSDB_STATIC .cargo/config.toml; then
    .ci/setup/rocksdb.sh release
    ROCKSDB_LIB_DIR=$(.ci/setup/rocksdb.sh release-dir)
    export ROCKSDB_LIB_DIR
fi
# Measurements use the allocator of a release.
unset JEMALLOC_OVERRIDE
# The build shares its dependencies with the tests, but must not replace their binary.
export CARGO_BUILD_BUILD_DIR=${CARGO_TARGET_DIR:?run this through make}
exec cargo build --locked --workspace --profile test-release --config .cargo/optimized.toml \
    --features tikv-jemallocator/stats --target-dir "$CARGO_TARGET_DIR/optimized" "$@"
