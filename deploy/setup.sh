#!/usr/bin/env bash
# Installs missing system packages. Does nothing, and prints nothing, if all is there.
#
# usage: deploy/setup.sh            install what a build needs
#        deploy/setup.sh --env      only print the environment variables that the make targets need
#        deploy/setup.sh --rocksdb  install the tools that compile RocksDB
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
#
# environment: KVDB_CACHE           directory for RocksDB and the target directory (~/.cache/kvdb)
#              CARGO_TARGET_DIR     use this target directory instead
#              KVDB_RELEASES        directory of the released binaries: kvdb-0.1, kvdb-0.2 and so on
#              LIBCLANG_PATH        directory of libclang, if it is in an unusual place
set -euo pipefail
cd "$(dirname "$0")/.."

cache="${KVDB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kvdb}"

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# make splits values at blanks, and so do helpers of cmake and cargo.
for path in "$cache" "${CARGO_TARGET_DIR:-}"; do
    case "$path" in
        [!/]*) die "the path \`$path\` is relative: set KVDB_CACHE or CARGO_TARGET_DIR to an absolute path" ;;
        *[[:space:]]*) die "the path \`$path\` contains a blank: set KVDB_CACHE or CARGO_TARGET_DIR to a path without blanks" ;;
    esac
done

if [ "${1:-}" = --env ]; then
    echo "KVDB_CACHE=$cache"
    echo "ZSTD_SYS_USE_PKG_CONFIG=1"   # the system's Zstandard, instead of building it
    echo "CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/target}"
    echo "KVDB_TOOLS=$cache/tools"
    echo "KVDB_RELEASES=${KVDB_RELEASES:-$cache/released}"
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

# sudo may be installed for other users only, and can ask for a password only in a terminal.
can_be_root() {
    [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null || { [ -t 0 ] && command -v sudo >/dev/null && sudo -v; }
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# Prints the command that installs Debian's packages on this distribution. The table has those that a build needs.
install_command() {
    local column command package
    local names='g++ gcc-c++ gcc-c++ gcc
        pkg-config pkgconf-pkg-config pkg-config pkgconf
        libzstd-dev libzstd-devel libzstd-devel zstd
        liblz4-dev lz4-devel liblz4-devel lz4
        libclang-dev clang-devel clang-devel clang
        ninja-build ninja-build ninja ninja
        cmake cmake cmake cmake
        curl curl curl curl'
    if   command -v apt-get >/dev/null; then column=1 command='apt-get install'
    elif command -v dnf     >/dev/null; then column=2 command='dnf install'
    elif command -v zypper  >/dev/null; then column=3 command='zypper install'
    elif command -v pacman  >/dev/null; then column=4 command='pacman -S'
    else column=1 command="install the equivalents of Debian's"
    fi
    for package in "$@"; do
        [ "$column" = 1 ] || [[ $names == *"$package "* ]] || column=1 command="install the equivalents of Debian's"
    done
    for package in "$@"; do
        command+=" $(awk -v name="$package" -v column="$column" '$1 == name { name = $column; exit } END { print name }' <<<"$names")"
    done
    echo "$command"
}

can_install() { command -v apt-get >/dev/null && can_be_root; }

# Installs Debian packages, or says what to do if that is not possible.
install() {
    can_install || die "packages are missing. As root: $(install_command "$@")"
    say "installing $*"
    # apt cannot run twice at once, as it would under `make -j`.
    as_root flock /etc/apt apt-get update -qq
    as_root flock --close /etc/apt env DEBIAN_FRONTEND=noninteractive \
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
    any /usr/lib{/*,64,}/libeatmydata.so* || missing+=(libeatmydata1)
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
    if ! can_install; then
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

has_library() { pkg-config --exists "$1" 2>/dev/null; }

# bindgen reads RocksDB's C header with libclang and clang's own headers.
has_libclang() {
    [ -z "${LIBCLANG_PATH:-}" ] || return 0
    any /usr/lib{,64}/{,*/,llvm*/lib*/}libclang[-.]*so* && any /usr/lib{,64}/{,llvm*/lib*/}clang/*/include
}

install_packages() {
    local missing=()
    command -v "${CXX:-c++}" >/dev/null || missing+=(g++)
    command -v curl          >/dev/null || missing+=(curl)
    command -v pkg-config    >/dev/null || missing+=(pkg-config)
    has_library libzstd || missing+=(libzstd-dev)
    has_libclang        || missing+=(libclang-dev)
    command -v micromamba >/dev/null || find_rocksdb_tools
    # bindgen searches more places than the check above, so the build may still work.
    if [ "${missing[*]}" = libclang-dev ] && ! can_install; then
        say "libclang was not found. If the build fails, set LIBCLANG_PATH, or as root: $(install_command libclang-dev)"
        return
    fi
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

# Adds the missing ones to the caller's `missing`.
find_rocksdb_tools() {
    command -v cmake >/dev/null || missing+=(cmake)
    command -v ninja >/dev/null || missing+=(ninja-build)
    has_library liblz4 || missing+=(liblz4-dev)
}

install_rocksdb_tools() {
    local missing=()
    find_rocksdb_tools
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

need_glibc() {
    getconf GNU_LIBC_VERSION &>/dev/null || die "KVdb builds only on Linux with glibc: use a container with Debian or Fedora"
}

need_rust() {
    local needed=1.89 found
    found=$(cargo --version 2>/dev/null | sed -n 's/^cargo \([0-9]*\.[0-9]*\).*/\1/p') || true
    [ "$(printf '%s\n' "$needed" "${found:-0}" | sort -V | head -n 1)" = "$needed" ] && return
    die "Rust $needed or later is needed, found ${found:-none} (Debian's own may be older):" \
        "install it with rustup, then run this again"
}

# All checkouts share the target directory. cargo compares modification times to decide what to build, so a
# build of another checkout could pass for a build of the files here. When the checkout changes, this updates
# the times.
claim_target_dir() {
    local target="${CARGO_TARGET_DIR:-$cache/target}"
    mkdir -p "$target"
    if [ "$(cat "$target/checkout" 2>/dev/null || true)" != "$PWD" ]; then
        find src cluster-tests src/clients/rust -name '*.rs' -exec touch {} +
        printf '%s' "$PWD" >"$target/checkout"
    fi
}

case "${1:-}" in
    --rocksdb) install_rocksdb_tools; exit 0 ;;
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
    ?*) die "unknown option $1: the top of deploy/setup.sh lists the options" ;;
esac

need_glibc
need_rust
install_packages
claim_target_dir
