#!/usr/bin/env bash
# Runs a command without the variables that would point tests at the user's cluster, proxy or object store.
# It adds the variables of env.sh. All tests start through this script. Downloads do not, because they may need the proxy.
#
# usage: .ci/isolated.sh COMMAND [ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/env.sh
cd "$OLDPWD"
export PYTHONDONTWRITEBYTECODE=1
shopt -s nocasematch

for name in $(compgen -e); do
    case "$name" in
        # Settings of the tests themselves. KVDB_DISK_RESERVE_BYTES is an option of a node, so it is not here.
        KVDB_BIN | KVDB_MUTANTS_BIN | KVDB_CACHE | KVDB_TOOLS | KVDB_RELEASED) ;;
        KVDB_SKIPS | KVDB_NO_SKIPS | KVDB_DISK_MIB | KVDB_DISK_ROUNDS | KVDB_FUZZ_CASES | KVDB_MUTANT | KVDB_TEST_*) ;;
        KVDB_* | AWS_* | HTTP_PROXY | HTTPS_PROXY | ALL_PROXY | NO_PROXY) unset "$name" ;;
    esac
done
exec "$@"
