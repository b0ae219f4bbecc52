#!/usr/bin/env bash
# Installs missing packages and tools. Does nothing, and prints nothing, if all is there.
#
# usage: .ci/setup/setup.sh             install what a build needs, and configure cargo
#        .ci/setup/setup.sh GROUP...    install groups of tools.txt
#
# Root installs system packages at once. Any other user is asked before sudo runs, which needs a terminal.
#
# environment: KVDB_CACHE      directory for RocksDB and the tools (~/.cache/kvdb)
#              LIBCLANG_PATH   directory of libclang, if it is in an unusual place
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/env.sh

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# Flags of compilers are split at blanks.
[[ $KVDB_CACHE == /* && $KVDB_CACHE != *[[:space:]]* ]] || die "set KVDB_CACHE to an absolute path without blanks, unlike \`$KVDB_CACHE\`"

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

has_library() { pkg-config --exists "$1" 2>/dev/null; }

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

# Succeeds if these Debian packages may be installed. Otherwise it prints the command that would install them.
may_install() {
    local answer command
    command=$(install_command "$@")
    if has apt-get && [ "$(id -u)" = 0 ]; then
        return
    elif has apt-get && has sudo && [ -t 0 ]; then
        read -r -p "setup: packages are missing. Run \`sudo $command\`? [y/N] " answer && [[ $answer == [yY]* ]] && return
    fi
    has apt-get && has sudo && command="sudo $command" || command="as root, $command"
    say "packages are missing: $command"
    return 1
}

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi; }

# Prints the systemd services that exist, of those that come with the packages of tools.txt.
services() { systemctl list-unit-files --no-legend {caddy,haproxy,nginx,postgresql,prometheus}.service 2>/dev/null | cut -d ' ' -f 1 || true; }

# Debian starts a server when it installs it, which would occupy a port and use processor time. So apt runs without systemd,
# and new services are disabled. Those of the user stay as they are.
apt_install() {
    local before unit code=0
    say "installing $*"
    before=$(services)
    # apt cannot run twice at once, as it would under `make -j`.
    as_root flock /etc/apt apt-get update -qq && as_root flock --close /etc/apt env DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 \
        apt-get install -y -qq --no-install-recommends "$@" >/dev/null || code=1
    for unit in $(services | grep -vxF "$before"); do
        as_root systemctl disable "$unit" &>/dev/null || say "could not disable $unit"
        [ ! -d /run/systemd/system ] || as_root systemctl stop "$unit" || true
    done
    return $code
}

install() { may_install "$@" && apt_install "$@"; }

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
    if [ ${#optional[@]} -gt 0 ] && may_install "${optional[@]}"; then
        # One by one, because some Debian versions lack one of them.
        for name in "${optional[@]}"; do apt_install "$name" || report_missing "$name"; done
    elif [ ${#optional[@]} -gt 0 ]; then
        report_missing "${optional[*]}"
    fi

    while read -r -u 3 _ need source rest; do
        [ "$source" != apt ] || continue
        read -ra arguments <<<"$rest"
        .ci/setup/tools.sh "$source" "${arguments[@]}" && continue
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

# bindgen reads RocksDB's C header with libclang and clang's own headers.
has_libclang() {
    [ -z "${LIBCLANG_PATH:-}" ] || return 0
    any /usr/lib{,64}/{,*/,llvm*/lib*/}libclang[-.]*so* && any /usr/lib{,64}/{,llvm*/lib*/}clang/*/include
}

install_build_packages() {
    local missing=()
    has "${CXX:-c++}"   || missing+=(g++)
    has curl            || missing+=(curl)
    has pkg-config      || missing+=(pkg-config)
    has_library libzstd || missing+=(libzstd-dev)
    has_libclang        || missing+=(libclang-dev)
    # The group `rocksdb` will be needed, and one question is enough.
    has micromamba || has cmake || missing+=(cmake)
    has micromamba || has ninja || missing+=(ninja-build)
    has micromamba || has_library liblz4 || missing+=(liblz4-dev)
    if [ ${#missing[@]} -gt 0 ] && ! install "${missing[@]}"; then
        # bindgen searches more places than the check above, so the build may still work.
        [ "${missing[*]}" = libclang-dev ] || exit 1
        say "continuing without libclang-dev. If the build fails, install it or set LIBCLANG_PATH"
    fi
}

# Debian's jemalloc saves two minutes of compiling. It gets a directory of its own, because the linker searches that one first.
link_jemalloc() {
    local library
    library=/usr/lib/$(uname -m)-linux-gnu/libjemalloc_pic.a
    [ ! -d "$KVDB_CACHE/jemalloc" ] || return 0
    [ -e "$library" ] || ! has apt-get || install libjemalloc-dev || say "continuing without the optional libjemalloc-dev"
    mkdir -p "$KVDB_CACHE/jemalloc"
    [ ! -e "$library" ] || ln -sf "$library" "$KVDB_CACHE/jemalloc/"
}

need_rust() {
    local needed=1.100 found
    found=$(cargo --version 2>/dev/null | sed -n 's/^cargo \([0-9]*\.[0-9]*\).*/\1/p') || true
    [ "$(printf '%s\n' "$needed" "${found:-0}" | sort -V | head -n 1)" = "$needed" ] && return
    die "Rust $needed or later is needed, found ${found:-none} (Debian's own may be older):" \
        "install it with rustup, then run this again"
}

if [ $# -gt 0 ]; then
    for group in "$@"; do install_group "$group"; done
elif [[ $OSTYPE == darwin* ]]; then
    # The crates compile their libraries themselves.
    need_rust
else
    getconf GNU_LIBC_VERSION &>/dev/null || die "KVdb builds only on macOS and on Linux with glibc: use a container with Debian, or WSL 2"
    need_rust
    install_build_packages
    link_jemalloc
    .ci/setup/rocksdb.sh development
fi
