#!/usr/bin/env bash
# Makes the builds that need more than a cargo command.
#
# usage: .ci/build.sh release [--bin NAME]   target/release/kvdb, as it is shipped; PGO=0 omits the training run
#        .ci/build.sh measure [--bin NAME]   target/measure/kvdb: optimized but quick to rebuild, and counts its allocations
#        .ci/build.sh mutants                target/mutants/debug/kvdb, with failpoints and planted bugs
#        .ci/build.sh previous [PROFILE]     the previous release, once, as $KVDB_RELEASED; PROFILE is dev or release
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/env.sh

say() { printf 'build: %s\n' "$*" >&2; }

# Builds the binary of the checkout in the current directory, without the settings for development: cargo looks for
# .cargo/config.toml from where it runs.
build_outside() (
    manifest=$PWD/Cargo.toml
    export CARGO_TARGET_DIR=$target
    unset JEMALLOC_OVERRIDE
    cd /
    cargo build --locked --manifest-path "$manifest" --workspace --bin kvdb "$@"
)

use_optimized_rocksdb() {
    ROCKSDB_LIB_DIR=$(.ci/setup/rocksdb.sh release)
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
}

# Prints the path of the llvm-profdata with the LLVM version of this rustc, rustup's or the system's: others may not know its format.
find_profdata() {
    local tool llvm
    tool="$(rustc --print target-libdir)/../bin/llvm-profdata"
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    [ ! -x "$tool" ] && command -v "llvm-profdata-$llvm" && return
    [ -x "$tool" ] || rustup component add llvm-tools >&2 || return 1
    echo "$tool"
}

# Makes the profile for PGO if the sources have changed: three nodes of a build with counters get each kind of load.
# usage: train LLVM_PROFDATA PROFILE
train() (
    profdata=$1 profile=$2 counting=${2%/*}
    mkdir -p "$counting"
    exec 9>"$counting/lock"
    flock 9
    [ -e "$counting/release/kvdb" ] || say "building KVdb once with counters (about 15 minutes on 2 cores)"
    # The libraries already contain their counters, so the link only removes dead code. `cargo rustc` could pass these flags,
    # but selects other features. Other features, like another cargo profile, rename the functions, which lose their counts.
    cat >"$counting/quick-link" <<'END'
#!/bin/sh
case " $* " in *' --crate-name kvdb '*' --crate-type bin '*) exec "$@" -Cno-prepopulate-passes -Cpasses=globaldce ;; esac
exec "$@"
END
    chmod +x "$counting/quick-link"
    target=$counting RUSTC_WRAPPER=$counting/quick-link RUSTFLAGS="-Cprofile-generate=$counting/counts -Cdebuginfo=0" build_outside --release 9>&-
    [ ! "$profile" -nt "$counting/release/kvdb" ] || return 0
    # Build scripts have counted, too.
    rm -rf "$counting/counts"
    for tls in 0 1; do
        KVDB_BIN=$counting/release/kvdb TLS=$tls deploy/cluster.sh load >&2 9>&-
    done
    "$profdata" merge -o "$profile.new" "$counting"/counts/*.profraw
    mv "$profile.new" "$profile"
)

# A release needs no library of the system's but glibc's.
build_release() {
    local profdata profile=$target/profile/kvdb.profdata pgo=without
    unset ZSTD_SYS_USE_PKG_CONFIG
    # jemalloc aborts if the kernel's pages are larger than it was built for, and some arm64 kernels use 64 KiB.
    [ "$(uname -m)" != aarch64 ] || export JEMALLOC_SYS_WITH_LG_PAGE=16
    if [ "${PGO:-}" = 0 ]; then
        :
    elif profdata=$(find_profdata); then
        train "$profdata" "$profile"
        export RUSTFLAGS="${RUSTFLAGS:-} -Cprofile-use=$profile"
        pgo=with
    else
        say "no llvm-profdata, so no PGO: rustup component add llvm-tools, or install the LLVM that rustc -vV names"
    fi
    build_outside --release "$@"
    # The benchmark judges two versions only if their notes are equal.
    echo "profile release $pgo PGO" >"$target/release/kvdb.build"
}

# Prints the tables of a manifest that are profiles (1), or all the others (0).
tables() { awk -v wanted="$1" '/^\[/ { is_profile = /^\[profile\./ } is_profile == wanted'; }

build_previous() {
    local profile=$1 work=$KVDB_CACHE/released-build built commit
    commit=$(<"cluster-tests/tests/released/$previous/commit")
    # A binary that exists need not wait for the build of another.
    [ ! -x "$KVDB_RELEASED" ] || return 0
    mkdir -p "$(dirname "$KVDB_RELEASED")"
    exec 8>"$work.lock"
    flock 8
    [ ! -x "$KVDB_RELEASED" ] || return 0
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        say "tests that need release $previous will be skipped: this clone lacks commit $commit (git fetch --unshallow)"
        return
    fi
    say "building release $previous once (on 2 cores, 5 to 10 minutes for tests, and 20 to 50 for benchmarks)"
    rm -rf "$work"
    mkdir -p "$work"
    git archive "$commit" | tar -x -C "$work"
    # The builds share their dependencies. The files of a crate are named after its version, so equal versions would clash.
    grep -qxF "$(grep -m 1 '^version = ' "$work/Cargo.toml")" Cargo.toml || export CARGO_BUILD_BUILD_DIR=$target
    export CARGO_INCREMENTAL=0
    target=$work/target
    if [ "$profile" = release ]; then
        use_optimized_rocksdb
        (cd "$work" && build_release)
        built=$target/release/kvdb
    else
        # With today's settings, cargo reuses each dependency whose version and features are unchanged. It only warns
        # of a setting for a crate that the release lacks. Up to 0.9, kvdb-server was named kvdb-http.
        { git show "$commit:Cargo.toml" | tables 0; tables 1 <Cargo.toml; } >"$work/Cargo.toml"
        [ ! -d "$work/src/http" ] || sed -i 's/kvdb-server/kvdb-http/' "$work/Cargo.toml"
        cp -R .cargo "$work/"
        (cd "$work" && cargo build --locked --workspace --bin kvdb --target-dir "$target")
        built=$target/debug/kvdb
    fi
    cp "$built" "$KVDB_RELEASED.tmp"
    mv "$KVDB_RELEASED.tmp" "$KVDB_RELEASED"
    [ ! -e "$built.build" ] || cp "$built.build" "$KVDB_RELEASED.build"
    rm -rf "$work"
}

[[ ${1:-} =~ ^(release|measure|mutants|previous)$ ]] || { sed -n '2,7s/^# \?//p' .ci/build.sh >&2; exit 2; }
.ci/setup/setup.sh
case $1 in
    release)
        use_optimized_rocksdb
        build_release "${@:2}" ;;
    measure)
        # The prebuilt RocksDB is optimized, but the one that is compiled for development hardly is.
        ! grep -q ROCKSDB_STATIC .cargo/config.toml || use_optimized_rocksdb
        # Measurements use the allocator of a release.
        mkdir -p "$target"
        grep -v JEMALLOC_OVERRIDE .cargo/config.toml >"$target/measure.toml"
        build_outside --config "$target/measure.toml" --profile measure --features tikv-jemallocator/stats "${@:2}" ;;
    # This build shares its dependencies with the usual one, but must not replace its binary.
    mutants) CARGO_BUILD_BUILD_DIR=$target cargo build --locked --bin kvdb --features kvdb/mutants --target-dir "$target/mutants" ;;
    previous) build_previous "${2:-dev}" ;;
esac
