#!/usr/bin/env bash
# Checks that the cluster tests catch the planted bugs of cluster-tests/mutants.txt. A bug counts as caught only if its test
# fails at the named assertion, and passes without the bug.
#
# usage: .ci/mutants.sh NAMES NEXTEST...    NAMES: a,b or empty for all. KVDB_BIN has the feature `mutants`
set -euo pipefail
cd "$(dirname "$0")/.."
names=$1
shift
export KVDB_NO_SKIPS=1 RUST_BACKTRACE=0

# Prints the message of the first panic in a test's output, and the line of source that raised it.
assertion() {
    local place
    grep -m1 -A4 'panicked at' <<<"$1" || return 0
    place=$(grep -m1 -o 'panicked at [^:]*:[0-9]*' <<<"$1")
    place=${place#panicked at }
    [ ! -f "${place%:*}" ] || sed -n "${place#*:}p" "${place%:*}"
}

for name in ${names//,/ }; do
    grep -q "^$name " cluster-tests/mutants.txt || { echo "no mutant $name in cluster-tests/mutants.txt" >&2; exit 2; }
done

all=0 caught=0
while read -r mutant test expected; do
    [[ -z $names || ,$names, == *,$mutant,* ]] || continue
    all=$((all + 1))
    run=("$@" --test cluster --ignore-default-filter "$test")
    if output=$(KVDB_MUTANT=$mutant "${run[@]}" 2>&1 </dev/null); then
        result="NOT CAUGHT: $test passes"
    elif [[ $(assertion "$output") != *"$expected"* ]]; then
        result="NOT CAUGHT: $test does not fail at '$expected':"$'\n'$(assertion "$output" | cut -c1-300)
    elif ! output=$("${run[@]}" 2>&1 </dev/null); then
        result="NOT CAUGHT: $test also fails without the bug:"$'\n'$(assertion "$output" | cut -c1-300)
    else
        result="caught by $test" caught=$((caught + 1))
    fi
    printf '%-24s %s\n' "$mutant" "$result"
done < <(grep '^[a-z]' cluster-tests/mutants.txt)
echo "mutants $all, caught $caught"
[ "$all" != 0 ] && [ "$caught" = "$all" ]
