#!/usr/bin/env bash
# Runs tests with nextest, and ends with one line of passed, failed and skipped.
#
# A Rust test cannot report a skip at run time, so it returns and notes its name in a file (cluster-tests/src/tools.rs).
# This script moves those tests out of the passed ones.
#
# usage: .ci/nextest.sh ARGUMENTS...   as for `cargo nextest run`
#
# environment: KVDB_NO_SKIPS=1         a test that cannot run fails
#              PROPTEST_RNG_SEED, SEED the seeds of generated cases; fixed by default
#              KVDB_TEST_IN_MEMORY=1   unit tests keep their files in memory too, where a busy disk cannot stall them
set -euo pipefail
shopt -s lastpipe
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1} SEED=${SEED:-1}
# Downloads may need the user's proxy, which nextest and the tests do not get.
cargo fetch --locked --target "$(rustc --print host-tuple)"
if [ -n "${KVDB_TEST_IN_MEMORY:-}" ] && read -r free options < <(findmnt -nbo AVAIL,OPTIONS /dev/shm | tail -n 1); then
    ((free < 2 << 30)) || [[ $options == *noexec* ]] || export TMPDIR=/dev/shm
fi
skips=$(mktemp)
trap 'rm -f "$skips"' EXIT
[ -n "${KVDB_NO_SKIPS:-}" ] || export KVDB_SKIPS=$skips
# nextest handles Ctrl-C itself, and needs its reader until it has stopped the tests.
trap : INT

total=0 passed=0 skipped=() code=0
starting='^ +Starting ([0-9]+) tests? across'
pass='^ +(PASS|LEAK) \[ *([0-9]+)\.[0-9]+s\].* ([^ ]+)$'
"$(dirname "$0")/isolated.sh" cargo nextest run --locked --color never "$@" 2>&1 | while IFS= read -r line; do
    if [[ $line =~ $starting ]]; then
        total=${BASH_REMATCH[1]}
        echo "running $total tests; those that pass within a second are not listed"
    elif [[ $line =~ $pass ]]; then
        if [ -s "$skips" ] && skip=$(grep -m 1 "^${BASH_REMATCH[3]} " "$skips"); then
            skipped+=("${skip/ /: }")
        else
            passed=$((passed + 1))
            [ "${BASH_REMATCH[2]}" = 0 ] || printf '%s\n' "$line"
        fi
    elif [[ ! $line =~ ^\ +Summary\ \[ ]]; then
        printf '%s\n' "$line"
    fi
done || code=$?

[ "$total" != 0 ] || { echo 'no test ran'; exit 1; }
for skip in "${skipped[@]}"; do echo "        SKIP $skip"; done
# A test that an interrupted run did not reach has not passed.
failed=$((total - passed - ${#skipped[@]}))
echo "$passed passed, $failed failed, ${#skipped[@]} skipped"
[ "$code" = 0 ] && [ "$failed" = 0 ]
