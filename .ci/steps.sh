#!/usr/bin/env bash
# Runs make targets one after the other, also after a failure, and lists the result, the time and the CPU time of each.
#
# usage: .ci/steps.sh TITLE STEP... [--then STEP... --idle STEP...]
#
# A step is a target with its variables, such as 'operations SEEDS=12'. The steps after --idle run beside those after --then,
# on the processor time that these leave unused. Their output is printed last.
#
# environment: CPU_BUDGET   CPU seconds to compare the total with. Exceeding it is no failure, since machines differ
set -euo pipefail
cd "$(dirname "$0")/.."
title=$1
shift

first=() later=() idle=()
declare -n steps=first
for word in "$@"; do
    case $word in
        --then) declare -n steps=later ;;
        --idle) declare -n steps=idle ;;
        *) steps+=("$word") ;;
    esac
done
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Prints the CPU seconds of all finished children of a process.
cpu_seconds() { awk -v ticks="$(getconf CLK_TCK)" '{ print int(($16 + $17) / ticks) }' "/proc/$1/stat"; }

# Runs steps, and appends a line for each to the results.
run() {
    local shell=$BASHPID step began cpu result words
    for step in "$@"; do
        printf '\n== make %s\n' "$step"
        began=$SECONDS cpu=$(cpu_seconds "$shell") result=ok
        read -ra words <<<"$step"
        make --no-print-directory "${words[@]}" || result=FAILED
        printf '%-6s %5d s %5d s CPU  %s\n' "$result" $((SECONDS - began)) $(($(cpu_seconds "$shell") - cpu)) "$step" \
            >>"$work/results"
    done
}

run_idle() {
    local shell=$BASHPID
    # Where this is not permitted, the steps only compete with the others.
    chrt --idle --pid 0 "$shell" || true
    run "${idle[@]}" &>"$work/output"
}

run "${first[@]}"
if [ ${#idle[@]} -gt 0 ]; then
    # A pipeline instead of `&`, whose processes would ignore Ctrl-C.
    run_idle | { run "${later[@]}" </dev/null; }
    cat "$work/output"
fi

echo
cat "$work/results"
awk -v budget="${CPU_BUDGET:-}" '{ total += $4 } END {
    printf "%d s CPU in total", total
    if (budget) printf ", %s the budget of %d s for a warm cache", (total > budget ? "OVER" : "within"), budget
    print ""
}' "$work/results"
failed=$(awk '$1 != "ok" { printf " %s", $7 }' "$work/results")
if [ -n "$failed" ] || [ "$(wc -l <"$work/results")" != $((${#first[@]} + ${#later[@]} + ${#idle[@]})) ]; then
    echo "$title FAILED after $SECONDS s:$failed"
    exit 1
fi
echo "$title passed in $SECONDS s"
