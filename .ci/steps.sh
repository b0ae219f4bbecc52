#!/usr/bin/env bash
# Runs make targets one after the other, also after a failure, and lists the result and the time of each.
#
# usage: .ci/steps.sh TITLE STEP...    a step is a target with its variables, such as 'operations SEEDS=12'
set -euo pipefail
cd "$(dirname "$0")/.."
title=$1
shift

results=() failed=()
for step in "$@"; do
    printf '\n== make %s\n' "$step"
    began=$SECONDS result=ok
    read -ra words <<<"$step"
    make --no-print-directory "${words[@]}" || { result=FAILED; failed+=("${words[0]}"); }
    results+=("$(printf '%-6s %5d s  %s' "$result" $((SECONDS - began)) "$step")")
done

printf '%s\n' '' "${results[@]}"
if [ ${#failed[@]} -gt 0 ]; then
    echo "$title FAILED after $SECONDS s: ${failed[*]}"
    exit 1
fi
echo "$title passed in $SECONDS s"
