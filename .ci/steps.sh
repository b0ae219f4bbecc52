#!/usr/bin/env bash
# Runs make targets one after the other, also after a failure, and lists the result, the time and the CPU time of each.
#
# usage: .ci/steps.sh TITLE STEP...    a step is a target with its variables, such as 'operations SEEDS=12'
set -euo pipefail
cd "$(dirname "$0")/.."
title=$1
shift

# Prints the CPU seconds of all finished children of this shell.
cpu_seconds() { awk -v ticks="$(getconf CLK_TCK)" '{ print int(($16 + $17) / ticks) }' /proc/$$/stat; }

results=() failed=()
for step in "$@"; do
    printf '\n== make %s\n' "$step"
    began=$SECONDS cpu=$(cpu_seconds) result=ok
    read -ra words <<<"$step"
    make --no-print-directory "${words[@]}" || { result=FAILED; failed+=("${words[0]}"); }
    results+=("$(printf '%-6s %5d s %5d s CPU  %s' "$result" $((SECONDS - began)) $(($(cpu_seconds) - cpu)) "$step")")
done

printf '%s\n' '' "${results[@]}"
if [ ${#failed[@]} -gt 0 ]; then
    echo "$title FAILED after $SECONDS s: ${failed[*]}"
    exit 1
fi
echo "$title passed in $SECONDS s"
