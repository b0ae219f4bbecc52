# shellcheck shell=sh
# Says where tools and binaries are. Scripts source this in the root of the checkout. Nothing here changes a build.

export KVDB_CACHE="${KVDB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kvdb}"
export KVDB_TOOLS="$KVDB_CACHE/tools"
export PATH="$KVDB_TOOLS/bin:$PATH"

target=${CARGO_TARGET_DIR:-target}
case $target in /*) ;; *) target=$PWD/$target ;; esac
[ -z "${CARGO_TARGET_DIR:-}" ] || export CARGO_TARGET_DIR="$target"

export KVDB_BIN="${KVDB_BIN:-$target/debug/kvdb}"
# Tests run in other directories.
case $KVDB_BIN in /*) ;; *) [ ! -f "$KVDB_BIN" ] || KVDB_BIN=$PWD/$KVDB_BIN ;; esac
export KVDB_MUTANTS_BIN="$target/mutants/debug/kvdb"

previous=$(basename "$(dirname cluster-tests/tests/released/*/commit)")
export KVDB_RELEASED="${KVDB_RELEASED:-$KVDB_CACHE/released/kvdb-$previous}"
