#!/usr/bin/env bash
# Provides the RocksDB library, once per machine and outside of the checkout. The crate's own build script would need half
# an hour on two cores.
#
# Development builds link conda-forge's shared library if micromamba is installed. Otherwise, and for all packages, this
# script compiles the crate's sources into a static library with a CMake unity build, which merges many files into one.
#
# usage: .ci/setup/rocksdb.sh development   provide the library, and write .cargo/config.toml
#        .ci/setup/rocksdb.sh release       build the fully optimized static library, and print its directory
#
# environment: ROCKSDB=source   do not use conda-forge's library
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/env.sh

cache=$KVDB_CACHE
# The crate's version ends in RocksDB's: 0.19.0+11.8.1.
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock)
prebuilt=$cache/rocksdb-$version-conda
# Raise the last digit when the compiler flags change.
development_dir=$cache/rocksdb-$version-tests-1
release_dir=$cache/rocksdb-$version-1

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# Prints the directory of the crate's sources; cargo downloads them if necessary.
rocksdb_sources() {
    cargo metadata --locked --format-version 1 \
        | sed -n 's/.*"manifest_path":"\([^"]*\/librocksdb-sys-[^"]*\)\/Cargo\.toml".*/\1\/rocksdb/p'
}

# Waits for ninja and shows its progress and the time left: on one line in a terminal, else with a line every half minute.
follow_ninja() {
    local pid=$1 log=$2 every=15 turn=0 began=$SECONDS line ready all
    [ -t 2 ] && every=1
    while kill -0 "$pid" 2>/dev/null; do
        sleep 2
        turn=$((turn + 1))
        [ $((turn % every)) -eq 0 ] || continue
        line=$(tail -c 400 "$log" | tr '\r' '\n' | sed -n 's/^\[\([1-9][0-9]*\/[0-9]*\)\].*/\1/p' | tail -n 1)
        [ -n "$line" ] || continue
        ready=${line%/*} all=${line#*/}
        line="$ready of $all, $((((SECONDS - began) * (all - ready) / ready + 59) / 60)) min left"
        if [ -t 2 ]; then printf '\rsetup: RocksDB %s  ' "$line" >&2; else say "RocksDB $line"; fi
    done
    [ -t 2 ] && printf '\n' >&2
    wait "$pid"
}

# usage: build_rocksdb DIRECTORY OPTIMISATION MINUTES
build_rocksdb() {
    local lib_dir=$1 optimisation=$2 minutes=$3 sources build cpu ninja
    [ -f "$lib_dir/librocksdb.a" ] && return
    .ci/setup/setup.sh rocksdb
    say "fetching sources"
    sources=$(rocksdb_sources)
    [ -d "$sources" ] || die "cargo did not fetch RocksDB's sources"
    case "$(uname -m)" in x86_64) cpu=-DPORTABLE=x86-64-v2 ;; *) cpu=-DPORTABLE=1 ;; esac
    build="$cache/build-$(basename "$lib_dir")"
    mkdir -p "$build" "$lib_dir"
    exec 9>"$build/lock"
    flock -n 9 || { say "waiting for another build of RocksDB"; flock 9; }
    [ -f "$lib_dir/librocksdb.a" ] && return
    say "building RocksDB $version once (about $minutes minutes on 2 cores) into $lib_dir"
    cmake -S "$sources" -B "$build" -G Ninja -DCMAKE_BUILD_TYPE=Release \
        -DCMAKE_CXX_FLAGS_RELEASE="$optimisation -DNDEBUG" \
        -DCMAKE_UNITY_BUILD=ON -DCMAKE_UNITY_BUILD_BATCH_SIZE=12 \
        -DWITH_TESTS=OFF -DWITH_TOOLS=OFF -DWITH_CORE_TOOLS=OFF -DWITH_BENCHMARK_TOOLS=OFF \
        -DWITH_TRACE_TOOLS=OFF -DWITH_GFLAGS=OFF -DWITH_LZ4=ON -DWITH_ZSTD=ON -DWITH_LIBURING=OFF \
        -DROCKSDB_BUILD_SHARED=OFF -DFAIL_ON_WARNINGS=OFF -DUSE_RTTI=1 "$cpu" >"$build/cmake.log" 2>&1 \
        || { tail -n 20 "$build/cmake.log" >&2; die "cmake failed (log: $build/cmake.log)"; }
    ninja -C "$build" rocksdb >"$build/ninja.log" 2>&1 &
    ninja=$!
    # Ctrl-C does not reach a shell's background jobs.
    trap 'kill $ninja 2>/dev/null' EXIT
    follow_ninja "$ninja" "$build/ninja.log" \
        || { tail -n 30 "$build/ninja.log" >&2; die "RocksDB did not build (log: $build/ninja.log)"; }
    trap - EXIT
    # Rename at the end, so that the archive is never incomplete.
    mv "$build/librocksdb.a" "$lib_dir/librocksdb.a.tmp"
    mv "$lib_dir/librocksdb.a.tmp" "$lib_dir/librocksdb.a"
    rm -rf "$build"
    say "RocksDB is built"
}

# Succeeds if the system's compiler can link the prebuilt library, and the result runs.
prebuilt_works() {
    "${CXX:-c++}" -x c++ - -o "$prebuilt/probe" -L "$prebuilt/lib" -Wl,-rpath,"$prebuilt/lib" -lrocksdb \
        <<<'extern "C" void *rocksdb_options_create(); int main() { return !rocksdb_options_create(); }' \
        && "$prebuilt/probe"
}

# Installs conda-forge's library. A failure is remembered by its log, so that later builds do not wait for another attempt.
install_prebuilt() (
    log=$prebuilt.log
    exec 9>"$prebuilt.lock"
    flock 9
    [ ! -e "$prebuilt/verified" ] || return 0
    [ ! -e "$log" ] && command -v micromamba >/dev/null || return 1
    say "installing RocksDB ${version#*+} from conda-forge (under a minute)"
    rm -rf "$prebuilt"
    trap 'exit 130' INT
    if {
        timeout --foreground 300 micromamba create --yes --prefix "$prebuilt" --override-channels --channel conda-forge \
            "rocksdb==${version#*+}=*_default" && prebuilt_works
    } &>"$log.tmp"; then
        mv "$log.tmp" "$prebuilt/verified"
    else
        mv "$log.tmp" "$log"
        say "that failed, so RocksDB is built from source; $log has the cause, and deleting it allows another attempt"
        return 1
    fi
)

# Every cargo command in the checkout reads this file, also those of rust-analyzer.
# usage: configure_cargo LINE...
configure_cargo() {
    local file=.cargo/config.toml jemalloc=$cache/jemalloc/libjemalloc_pic.a content
    [ ! -e "$jemalloc" ] || set -- "$@" "JEMALLOC_OVERRIDE = \"$jemalloc\""
    content=$(printf '%s\n' "$@" 'ZSTD_SYS_USE_PKG_CONFIG = "1"')
    [ "$(cat "$file" 2>/dev/null)" != "$content" ] || return 0
    printf '%s\n' "$content" >"$file.$$"
    mv "$file.$$" "$file"
}

case "${1:-}" in
    development)
        # Ctrl-C must not count as a failed download, which starts the source build.
        trap 'exit 130' INT
        mkdir -p "$cache"
        [[ ${ROCKSDB:-source} = source ]] || die "ROCKSDB is \`$ROCKSDB\`: set it to \`source\`, or unset it"
        if [ -z "${ROCKSDB:-}" ] && install_prebuilt; then
            # The shared library is outside of the system's search path, and brings a newer libstdc++ with it.
            configure_cargo "[build]" "rustflags = [\"-Clink-arg=-Wl,-rpath,$prebuilt/lib\"]" "[env]" "ROCKSDB_LIB_DIR = \"$prebuilt/lib\""
        else
            build_rocksdb "$development_dir" -O1 6
            configure_cargo "[env]" "ROCKSDB_LIB_DIR = \"$development_dir\"" 'ROCKSDB_STATIC = "1"'
        fi ;;
    release) build_rocksdb "$release_dir" -O3 10 >&2; echo "$release_dir" ;;
    *) die "usage: .ci/setup/rocksdb.sh development|release" ;;
esac
