#!/usr/bin/env bash
# Installs missing Debian packages and builds RocksDB. Does nothing, and prints nothing, if all is there.
#
# RocksDB has about 340 C++ files. On two cores, its crate's build script needs half an hour, and a CMake
# "unity build", which compiles many files as one, about six minutes. This script builds the crate's own
# sources that way, once per machine and outside of the checkout; the crate then links the archive
# (ROCKSDB_LIB_DIR, ROCKSDB_STATIC). Tests and the local cluster take one with fewer optimisations, which is
# there in four minutes; releases and measurements take the other.
#
# usage: deploy/setup.sh            set up
#        deploy/setup.sh --env      only print the environment variables that cargo needs
#        deploy/setup.sh --release  build RocksDB as releases need it
#        deploy/setup.sh --valgrind install valgrind, which counts instructions
#        deploy/setup.sh --lab      install the tools of fault campaigns; without root, only list them
#        deploy/setup.sh --clients  install the clients, proxies and tools of others that tests use
#        deploy/setup.sh --tests    install the programs that `make test` runs
#        deploy/setup.sh --python   install Python, which runs the outside suites
#        deploy/setup.sh --lint     install what the linters need
#        deploy/setup.sh --bench    install the databases, and the web server, that `make bench` compares with KVdb
#        deploy/setup.sh --package  install the tools that make packages and images
#        deploy/setup.sh --deploy   install the tools that test them
#        deploy/setup.sh --client-package install the tools that pack the client libraries
#        deploy/setup.sh --released build the released binaries that tests run beside the present one
#        deploy/setup.sh --released-fast  0.3 with every optimisation, for `make bench`
#
# environment: KVDB_CACHE           directory for RocksDB and the target directory (~/.cache/kvdb)
#              CARGO_TARGET_DIR     use this target directory instead
#              PGO=0                build 0.3 for `make bench` without profile-guided optimization
#              KVDB_RELEASES        directory of the released binaries: kvdb-0.1, kvdb-0.2 and so on
set -euo pipefail
cd "$(dirname "$0")/.."

cache="${KVDB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kvdb}"
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock)
# Raise the last digit when the flags below change.
lib_dir="$cache/rocksdb-$version-tests-1"
release_lib_dir="$cache/rocksdb-$version-1"
# The releases, each with its commit.
releases=(0.1:e8344d4 0.2:76e9548 0.3:2d5523e)
released_dir="${KVDB_RELEASES:-$cache/released}"
released_fast="$cache/released/kvdb-0.3-optimised"
[ "${PGO:-}" != 0 ] || released_fast+=-without-pgo

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# make splits values at blanks, and so do helpers of cmake and cargo.
for path in "$cache" "${CARGO_TARGET_DIR:-}"; do
    case "$path" in *[[:space:]]*)
        die "the path \`$path\` contains a blank: set KVDB_CACHE or CARGO_TARGET_DIR to a path without blanks" ;;
    esac
done

if [ "${1:-}" = --env ]; then
    echo "ROCKSDB_LIB_DIR=$lib_dir"
    echo "ROCKSDB_RELEASE_LIB_DIR=$release_lib_dir"
    echo "ROCKSDB_STATIC=1"
    echo "ZSTD_SYS_USE_PKG_CONFIG=1"   # the system's Zstandard, instead of building it
    echo "CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/target}"
    echo "KVDB_TOOLS=$cache/tools"
    echo "KVDB_RELEASES=$released_dir"
    echo "KVDB_RELEASED_FAST=$released_fast"
    exit 0
fi

# Succeeds if one of the paths exists; they may come from a wildcard that matched nothing.
any() {
    local path
    for path in "$@"; do
        [ -e "$path" ] && return 0
    done
    return 1
}

# Servers are in /usr/sbin, which is not in an ordinary user's PATH.
has_server() { PATH=$PATH:/usr/sbin command -v "$1" >/dev/null; }

can_be_root() { [ "$(id -u)" = 0 ] || command -v sudo >/dev/null; }

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# Installs Debian packages, or says what to do if that is not possible.
install() {
    command -v apt-get >/dev/null || die "install these packages first, then run this again: $*"
    can_be_root || die "install these packages as root, then run this again: $*"
    say "installing $*"
    as_root apt-get update -qq
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

install_valgrind() {
    command -v valgrind >/dev/null || install valgrind
}

# Network filters, tracing, disk images, and a library that skips fsync. A campaign leaves out faults whose
# tool is missing.
install_lab() {
    local missing=()
    command -v nft       >/dev/null || missing+=(nftables)
    command -v iptables  >/dev/null || missing+=(iptables)
    command -v ip        >/dev/null || missing+=(iproute2)
    command -v ping      >/dev/null || missing+=(iputils-ping)
    command -v strace    >/dev/null || missing+=(strace)
    command -v mkfs.ext4 >/dev/null || missing+=(e2fsprogs)
    any /usr/lib/*/libeatmydata.so* || missing+=(libeatmydata1)
    [ ${#missing[@]} -eq 0 ] && return
    if [ "$(id -u)" != 0 ]; then
        say "not root: campaigns run plain processes with fewer kinds of faults (missing: ${missing[*]})"
        return
    fi
    install "${missing[@]}"
}

# A minimal system lacks these. Only root can mount the disk images of the tests.
install_tests() {
    local missing=()
    command -v openssl >/dev/null || missing+=(openssl)
    [ "$(id -u)" != 0 ] || has_server mkfs.ext4 || missing+=(e2fsprogs)
    [ ${#missing[@]} -eq 0 ] || (install "${missing[@]}") || say "tests that need these will be skipped: ${missing[*]}"
}

# curl, Python's requests, node, a browser, Git LFS, promtool and three proxies. Tests skip what is missing and say so.
install_clients() {
    local missing=()
    command -v curl >/dev/null || missing+=(curl)
    python3 -c 'import requests' 2>/dev/null || /usr/bin/python3 -c 'import requests' 2>/dev/null \
        || missing+=(python3-requests)
    command -v npm      >/dev/null || missing+=(npm)
    command -v chromium >/dev/null || command -v chromium-browser >/dev/null \
        || command -v google-chrome >/dev/null || missing+=(chromium)
    command -v git-lfs  >/dev/null || missing+=(git-lfs)
    command -v promtool >/dev/null || missing+=(prometheus)
    has_server nginx   || missing+=(nginx-light)
    has_server caddy   || missing+=(caddy)
    has_server haproxy || missing+=(haproxy)
    [ ${#missing[@]} -eq 0 ] || without_services install "${missing[@]}" \
        || say "tests will skip these clients: ${missing[*]}"
}

# ShellCheck, and the runtimes of the other linters.
install_lint() {
    local missing=()
    command -v shellcheck >/dev/null || missing+=(shellcheck)
    command -v npm        >/dev/null || missing+=(npm)
    has_venv || missing+=(python3-venv)
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

has_venv() { python3 -c 'import ensurepip' 2>/dev/null; }

# etcd, nginx and PostgreSQL. The benchmark starts them itself, with its own ports and data.
install_bench() {
    local missing=()
    command -v etcd         >/dev/null || missing+=(etcd-server)
    has_server nginx                   || missing+=(nginx-light)
    any /usr/lib/postgresql/*/bin/initdb || missing+=(postgresql)
    [ ${#missing[@]} -eq 0 ] && return
    if [ "$(id -u)" != 0 ]; then
        say "not root: rows with these databases will fail: ${missing[*]}"
        return
    fi
    without_services install_each "${missing[@]}"
}

# Tools of `make package`.
install_package() {
    local missing=()
    command -v dh                >/dev/null || missing+=(debhelper)
    command -v dpkg-buildpackage >/dev/null || missing+=(dpkg-dev)
    command -v buildah           >/dev/null || missing+=(buildah)
    command -v newuidmap         >/dev/null || missing+=(uidmap)
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

# Tools of `make package-clients`.
install_client_package() {
    local missing=()
    command -v npm >/dev/null || missing+=(npm)
    has_venv || missing+=(python3-venv)
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

# Tools of `make package-test`.
install_deploy() {
    local missing=()
    command -v debootstrap >/dev/null || missing+=(debootstrap)
    command -v ip          >/dev/null || missing+=(iproute2)
    command -v skopeo      >/dev/null || missing+=(skopeo)
    command -v umoci       >/dev/null || missing+=(umoci)
    has_venv || missing+=(python3-venv)
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

# Installs packages one by one: some Debian versions lack one, which should only affect its rows.
install_each() {
    local package
    for package in "$@"; do
        (install "$package") || say "not installed, rows with it will fail: $package"
    done
}

# Prints the systemd services that exist, of those that come with the packages above.
services() {
    command -v systemctl >/dev/null || return 0
    systemctl list-unit-files --no-legend {caddy,etcd,haproxy,nginx,prometheus}.service \
        2>/dev/null | cut -d ' ' -f 1 || true
}

# Disables the services that are not in the given output of `services`, so those of the user stay as they are.
disable_new_services() {
    local unit
    for unit in $(services); do
        grep -qxF "$unit" <<<"$1" && continue
        as_root systemctl disable "$unit" >/dev/null 2>&1 || say "could not disable $unit"
        # An existing policy may have let it start.
        [ ! -d /run/systemd/system ] || as_root systemctl stop "$unit" || true
    done
}

# Runs a command while packages cannot start services. Debian starts a server when it installs it, which would
# occupy a port and use processor time. The subshell keeps the trap, and a `die`, from the rest of this script.
without_services() (
    policy=/usr/sbin/policy-rc.d ours=''
    if ! command -v apt-get >/dev/null || ! can_be_root; then
        "$@"
        return
    fi
    before=$(services)
    trap '[ -z "$ours" ] || as_root rm -f "$policy"; disable_new_services "$before"' EXIT
    if [ ! -e "$policy" ]; then
        ours=1
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null || exit
        as_root chmod 755 "$policy" || exit
    fi
    "$@"
)

# Builds the released binary from its commit, once per machine, for the tests or with every optimisation for the benchmark. It
# takes the dependencies that the present version has compiled, and leaves the present binaries alone.
# usage: build_released FILE PROFILE COMMIT
build_released() {
    local file=$1 profile=$2 release=$3 source="$cache/released/source" target="$cache/released/target" pair flags
    [ -x "$file" ] && return
    if ! git cat-file -e "$release^{commit}" 2>/dev/null; then
        say "what needs an older version will be left out: this clone lacks commit $release (git fetch --unshallow)"
        return
    fi
    say "building the released binary of $release once (some minutes)"
    rm -rf "$source"
    mkdir -p "$source"
    git archive "$release" | tar -x -C "$source"
    # shellcheck disable=SC2030 # only this build has other directories
    (
        while read -r pair; do export "${pair?}"; done < <(deploy/setup.sh --env)
        if [ "$profile" = release ]; then
            unset ZSTD_SYS_USE_PKG_CONFIG
            export ROCKSDB_LIB_DIR="$ROCKSDB_RELEASE_LIB_DIR"
        fi
        export CARGO_BUILD_BUILD_DIR="$CARGO_TARGET_DIR" CARGO_TARGET_DIR="$target"
        cd "$source"
        # With its own training profile, as it was shipped.
        [ "$profile" != release ] || [ "${PGO:-}" = 0 ] || flags=$(deploy/profile.sh)
        [ -z "${flags:-}" ] || export RUSTFLAGS="$flags"
        cargo build --locked --workspace --bin kvdb --profile "$profile"
    )
    cp "$target/$profile/kvdb" "$file.tmp"
    mv "$file.tmp" "$file"
    rm -rf "$source" "$target"
}

# Those that the tests run beside the present version.
build_released_for_tests() {
    local release
    mkdir -p "$released_dir"
    for release in "${releases[@]}"; do
        build_released "$released_dir/kvdb-${release%:*}" test-release "${release#*:}"
    done
}

install_packages() {
    local missing=()
    command -v g++   >/dev/null || missing+=(g++)
    command -v cmake >/dev/null || missing+=(cmake)
    command -v ninja >/dev/null || missing+=(ninja-build)
    command -v curl  >/dev/null || missing+=(curl)
    command -v pkg-config >/dev/null || missing+=(pkg-config)
    any /usr/include/lz4.h      || missing+=(liblz4-dev)
    any /usr/include/zstd.h     || missing+=(libzstd-dev)
    # bindgen reads RocksDB's C header with libclang and clang's own headers.
    { any /usr/lib/*/libclang[-.]*so* /usr/lib/llvm-*/lib/libclang[-.]*so* \
        && any /usr/lib/llvm-*/lib/clang/*/include /usr/lib/clang/*/include; } || missing+=(libclang-dev)
    [ ${#missing[@]} -eq 0 ] && return
    install "${missing[@]}"
}

need_rust() {
    local needed=1.89 found
    found=$(cargo --version 2>/dev/null | sed -n 's/^cargo \([0-9]*\.[0-9]*\).*/\1/p')
    [ "$(printf '%s\n' "$needed" "${found:-0}" | sort -V | head -n 1)" = "$needed" ] && return
    die "Rust $needed or later is needed, found ${found:-none} (Debian's own may be older):" \
        "install it with rustup, then run this again"
}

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

# All checkouts share the target directory. cargo compares modification times to decide what to build, so a
# build of another checkout could pass for a build of the files here. When the checkout changes, this updates
# the times.
claim_target_dir() {
    # shellcheck disable=SC2031
    local target="${CARGO_TARGET_DIR:-$cache/target}"
    mkdir -p "$target"
    if [ "$(cat "$target/checkout" 2>/dev/null || true)" != "$PWD" ]; then
        find src cluster-tests -name '*.rs' -exec touch {} +
        printf '%s' "$PWD" >"$target/checkout"
    fi
}

case "${1:-}" in
    --release)
        install_packages
        need_rust
        build_rocksdb "$release_lib_dir" -O3 6
        exit 0 ;;
    --valgrind) install_valgrind; exit 0 ;;
    --lab) install_lab; exit 0 ;;
    --tests) install_tests; exit 0 ;;
    --python) has_venv || install python3-venv; exit 0 ;;
    --lint) install_lint; exit 0 ;;
    --clients) install_clients; exit 0 ;;
    --bench) install_bench; exit 0 ;;
    --package) install_package; exit 0 ;;
    --client-package) install_client_package; exit 0 ;;
    --deploy) install_deploy; exit 0 ;;
    --released) build_released_for_tests; exit 0 ;;
    --released-fast) build_released "$released_fast" release 2d5523e; exit 0 ;;
esac

install_packages
need_rust
build_rocksdb "$lib_dir" -O1 4
claim_target_dir
