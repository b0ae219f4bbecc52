#!/usr/bin/env bash
# Installs missing packages and tools. Does nothing, and prints nothing, if all is there.
#
# usage: .ci/setup/setup.sh            install what a build needs
#        .ci/setup/setup.sh --env      only print the environment variables that the make targets need
#        .ci/setup/setup.sh --rocksdb  install the tools that compile RocksDB
#        .ci/setup/setup.sh --GROUP    install a group of tools.txt, as `make setup-GROUP` does
#
# environment: KVDB_CACHE           directory for RocksDB and the target directory (~/.cache/kvdb)
#              CARGO_TARGET_DIR     use this target directory instead
#              KVDB_RELEASES        directory of the released binaries
#              LIBCLANG_PATH        directory of libclang, if it is in an unusual place
set -euo pipefail
# The script may be called through its link in deploy/.
cd "$(dirname "$(realpath "$0")")/../.."

cache="${KVDB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kvdb}"
jemalloc=$cache/jemalloc/libjemalloc_pic.a
announced=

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
    [[ $OSTYPE == darwin* ]] || echo "ZSTD_SYS_USE_PKG_CONFIG=1"   # the system's Zstandard, instead of building it
    [ ! -e "$jemalloc" ] || echo "JEMALLOC_OVERRIDE=$jemalloc"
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

# Succeeds if one of the programs exists. Servers are in /usr/sbin, which is not in an ordinary user's PATH.
has() { PATH=$PATH:/usr/sbin command -v "$@" >/dev/null; }

has_venv() { python3 -c 'import ensurepip' 2>/dev/null; }

has_requests() { python3 -c 'import requests' 2>/dev/null || /usr/bin/python3 -c 'import requests' 2>/dev/null; }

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

# Succeeds if the given packages can be installed. It names them first, so that the user knows why sudo asks for a password.
can_install() {
    command -v apt-get >/dev/null || return 1
    [ "$(id -u)" != 0 ] || return 0
    command -v sudo >/dev/null || return 1
    [[ " $announced " == *" $* "* ]] || say "packages are missing, so this will try: sudo $(install_command "$@")"
    announced+=" $*"
    # sudo may be installed for other users only, and can ask for a password only in a terminal.
    sudo -n true 2>/dev/null || { [ -t 0 ] && sudo -v; }
}

# Installs Debian packages, or says what to do if that is not possible.
install() {
    can_install "$@" || die "packages are missing. As root: $(install_command "$@")"
    say "installing $*"
    # apt cannot run twice at once, as it would under `make -j`.
    as_root flock /etc/apt apt-get update -qq
    as_root flock --close /etc/apt env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# Installs a group of tools.txt. Its Debian packages come first, because the other tools need Python and npm.
install_group() {
    local rows need source name rest arguments required=() optional=()
    rows=$(awk -v group="$1" '$1 == group' .ci/setup/tools.txt)
    [ -n "$rows" ] || die "there is no group \`$1\` in .ci/setup/tools.txt"
    while read -r _ need source name rest; do
        if [ "$source" != apt ] || eval "$rest"; then
            continue
        elif [[ $need == *,root && $(id -u) != 0 ]]; then
            say "not root: continuing without $name"
        elif [[ $need == optional* ]]; then
            optional+=("$name")
        else
            required+=("$name")
        fi
    done <<<"$rows"
    [ ${#required[@]} -eq 0 ] || install "${required[@]}"
    [ ${#optional[@]} -eq 0 ] || without_services install_each "${optional[@]}" || report_missing "${optional[*]}"

    while read -r -u 3 _ need source rest; do
        [ "$source" != apt ] || continue
        read -ra arguments <<<"$rest"
        KVDB_TOOLS=${KVDB_TOOLS:-$cache/tools} .ci/setup/tools.sh "$source" "${arguments[@]}" && continue
        case $source in
            conda | pinned) rest+=" (from conda-forge, with micromamba)" ;;
            unstable) rest="${rest% *} (from Debian unstable)" ;;
            packages) rest="the tools of $rest" ;;
        esac
        [ "$need" = optional ] || die "could not install $rest"
        report_missing "$rest"
    done 3<<<"$rows"
}

report_missing() { say "could not install $1, so some tests or benchmarks will be skipped or fail"; }

# Installs packages one by one, because some Debian versions lack one of them.
install_each() {
    local package
    can_install "$@" || die "packages are missing. As root: $(install_command "$@")"
    for package in "$@"; do
        (install "$package") || report_missing "$package"
    done
}

# Prints the systemd services that exist, of those that come with the packages of tools.txt.
services() {
    command -v systemctl >/dev/null || return 0
    systemctl list-unit-files --no-legend {caddy,haproxy,nginx,prometheus}.service \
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

# Runs a command, whose arguments are packages, while those cannot start services.
# Debian starts a server when it installs it, which would
# occupy a port and use processor time. The subshell keeps the trap, and a `die`, from the rest of this script.
without_services() (
    policy=/usr/sbin/policy-rc.d ours=''
    if ! can_install "${@:2}"; then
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
    if [ "${missing[*]}" = libclang-dev ] && ! can_install libclang-dev; then
        say "libclang was not found. If the build fails, set LIBCLANG_PATH, or as root: $(install_command libclang-dev)"
        return
    fi
    [ ${#missing[@]} -eq 0 ] || install "${missing[@]}"
}

# Debian's jemalloc saves two minutes of compiling. It gets a directory of its own, because the linker searches that one first.
link_jemalloc() {
    local library
    library=/usr/lib/$(uname -m)-linux-gnu/libjemalloc_pic.a
    [ ! -d "${jemalloc%/*}" ] || return 0
    # The package is optional, so it is not worth a password. Without a terminal as its input, `install` asks for none.
    if [ ! -e "$library" ]; then
        (can_install libjemalloc-dev && install libjemalloc-dev) </dev/null || say "continuing without the optional libjemalloc-dev"
    fi
    mkdir -p "${jemalloc%/*}"
    [ ! -e "$library" ] || ln -sf "$library" "$jemalloc"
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
    local needed=1.100 found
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
        find src cluster-tests -name '*.rs' -exec touch {} +
        printf '%s' "$PWD" >"$target/checkout"
    fi
}

case "${1:-}" in
    --rocksdb) install_rocksdb_tools; exit 0 ;;
    --?*) install_group "${1#--}"; exit 0 ;;
    ?*) die "unknown option $1: the top of .ci/setup/setup.sh lists the options" ;;
esac

if [[ $OSTYPE == darwin* ]]; then
    need_rust
else
    need_glibc
    need_rust
    install_packages
    link_jemalloc
fi
claim_target_dir
