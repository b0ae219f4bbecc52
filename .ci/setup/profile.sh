#!/usr/bin/env bash
# Makes the profile that release builds are optimised with, and prints the flags by which rustc uses it.
#
# A build that counts how often its code runs makes three nodes, which get each kind of load for some seconds. The compiler
# then optimises for what runs often.
#
# The profile is made again when the sources have changed. Without llvm-profdata, which rustup installs, there is none, and
# the release is built all the same; so it is with PGO=0. make runs this, and sets the environment of a release.
set -euo pipefail
[ "${PGO:-}" != 0 ] || exit 0
# The script may be called through its link in deploy/.
cd "$(dirname "$(realpath "$0")")/../.."

dir="$CARGO_TARGET_DIR/profile"
profile="$dir/kvdb.profdata"
counting="$dir/release/kvdb"

say() { printf 'profile: %s\n' "$*" >&2; }

# Prints the path of the llvm-profdata with the LLVM version of this rustc, rustup's or the system's: others may not know its format.
find_profdata() {
    local tool llvm
    tool="$(rustc --print target-libdir)/../bin/llvm-profdata"
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    [ ! -x "$tool" ] && command -v "llvm-profdata-$llvm" && return
    [ -x "$tool" ] || rustup component add llvm-tools >&2 || return 1
    echo "$tool"
}

if ! profdata=$(find_profdata); then
    say "no llvm-profdata: this build is slower than a release (rustup component add llvm-tools, or install the LLVM that rustc -vV names)"
    exit 0
fi
mkdir -p "$dir"
exec 9>"$dir/lock"
flock 9
[ -e "$counting" ] || say "building KVdb once with counters (about 15 minutes on 2 cores)"
# Cargo's profile is that of a release, which otherwise has other names for the same functions, and does not find their counts.
# RUSTFLAGS do not change those names.
CARGO_TARGET_DIR="$dir" RUSTFLAGS="-Cprofile-generate=$dir/counts -Cdebuginfo=0" \
    cargo build --locked --workspace --bin kvdb --release >&2 9>&-
if [ ! "$profile" -nt "$counting" ]; then
    # Build scripts have counted, too.
    rm -rf "$dir/counts"
    for tls in 0 1; do
        KVDB_BIN="$counting" TLS=$tls deploy/cluster.sh load >&2 9>&-
    done
    "$profdata" merge -o "$profile.new" "$dir"/counts/*.profraw
    mv "$profile.new" "$profile"
fi
echo "-Cprofile-use=$profile"
