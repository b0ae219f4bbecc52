#!/usr/bin/env bash
# Type-checks the program for macOS, on Linux. Nothing is linked, so Apple's SDK is not needed.
#
# usage: .ci/check-macos.sh [--setup]    with --setup, only install Rust's library for macOS and fetch the crates
set -euo pipefail
cd "$(dirname "$0")/.."
target=aarch64-apple-darwin
version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
conda=${KVDB_TOOLS:?run this through make}/rust-macos-$version

has_target() { [ -d "$("$1" --print target-libdir --target $target 2>/dev/null)" ]; }

if ! has_target rustc && ! has_target "$conda/bin/rustc" && ! rustup target add $target; then
    # conda-forge's library works only with its own compiler.
    echo "setup: installing Rust $version or later for macOS from conda-forge" >&2
    micromamba create --quiet --yes --prefix "$conda" --channel conda-forge "rust>=$version" "rust-std-$target>=$version"
fi
has_target rustc || export RUSTC=$conda/bin/rustc
[ "${1:-}" != --setup ] || exec cargo fetch --locked --target $target

# A setting for a native library replaces the build script that would compile it.
skipped=()
for library in lua zstd lz4 z bzip2 ring_core_0_17_14_; do
    skipped+=(--config "target.$target.$library.rustc-link-lib=[]")
done
# RocksDB's build script must still generate its bindings, for which it uses this system's headers.
ROCKSDB_LIB_DIR=/unused BINDGEN_EXTRA_CLANG_ARGS="--target=$(uname -m)-unknown-linux-gnu" \
    cargo check --locked --package kvdb --profile test-release --target $target --target-dir "$CARGO_TARGET_DIR/macos" "${skipped[@]}"
