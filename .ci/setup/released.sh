#!/usr/bin/env bash
# Builds the binary of the latest release from its commit, once per machine. Run it through make.
#
# usage: .ci/setup/released.sh tests VERSION        for tests, as $KVDB_RELEASES/kvdb-VERSION
#        .ci/setup/released.sh bench VERSION FILE   fully optimized, as it was shipped; PGO=0 omits the training run
set -euo pipefail
cd "$(dirname "$0")/../.."

folders=cluster-tests/tests/released
work=${KVDB_CACHE:?run this through make}/released-build

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# Prints the tables of a manifest that are profiles (1), or all the others (0).
tables() { awk -v wanted="$1" '/^\[/ { is_profile = /^\[profile\./ } is_profile == wanted'; }

# usage: build VERSION PROFILE FILE MINUTES
build() (
    version=$1 profile=$2 file=$3 minutes=$4
    [ -f "$folders/$version/commit" ] || die "there is no release $version in $folders"
    commit=$(<"$folders/$version/commit")
    # A binary that exists need not wait for the build of another.
    [ ! -x "$file" ] || return 0
    mkdir -p "$KVDB_CACHE" "$(dirname "$file")"
    exec 9>"$work.lock"
    flock 9
    [ ! -x "$file" ] || return 0
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        say "tests that need release $version will be skipped: this clone lacks commit $commit (git fetch --unshallow)"
        return
    fi
    say "building release $version once ($minutes minutes on 2 cores)"
    rm -rf "$work"
    mkdir -p "$work"
    git archive "$commit" | tar -x -C "$work"
    if [ "$profile" != release ]; then
        # With today's settings, cargo reuses each dependency whose version and features are unchanged.
        { git show "$commit:Cargo.toml" | tables 0; tables 1 <Cargo.toml; } >"$work/Cargo.toml"
        cp -r .cargo "$work/"
    fi
    # The result goes elsewhere, so that it does not replace the current binary. In the shared build directory, the names
    # of a crate's files depend on its version, so they do not replace the current ones either.
    export CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0
    cd "$work"
    # This is the release's own script.
    [ "$profile" != release ] || flags=$(.ci/setup/profile.sh)
    [ -z "${flags:-}" ] || export RUSTFLAGS=$flags
    cargo build --locked --workspace --bin kvdb --profile "$profile"
    cp "target/$profile/kvdb" "$file.tmp"
    mv "$file.tmp" "$file"
    rm -rf "$work"
)

case "${1:-}" in
    tests) build "$2" test-release "$KVDB_RELEASES/kvdb-$2" '3 to 6' ;;
    bench) build "$2" release "$3" '20 to 50' ;;
    *) die "usage: .ci/setup/released.sh tests VERSION | bench VERSION FILE" ;;
esac
