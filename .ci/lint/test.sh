#!/usr/bin/env bash
# Checks that each tool of lint.sh accepts a good file and rejects a bad one, and that tests need no type annotations.
set -euo pipefail
lint=$(dirname "$0")/../lint.sh
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

mkdir "$dir/tests"
printf '#!/bin/sh\ntrue\n' >"$dir/a.sh"
printf 'def f(a: int) -> int:\n    return a\n' >"$dir/a.py"
printf '/** @param {number} a */\nexport const f = (a) => a;\n' >"$dir/a.mjs"
printf 'def f(a):\n    return a\n' >"$dir/tests/b.py"
printf 'export const f = (a) => a;\n' >"$dir/tests/b.mjs"
output=$("$lint" "$dir" 2>&1) || { printf '%s\nlint rejects good files\n' "$output"; exit 1; }

mv "$dir"/tests/b.* "$dir"
printf '#!/bin/sh\ncd nowhere\n' >"$dir/tests/c.sh"
printf 'import os\n' >"$dir/tests/c.py"
printf 'undefinedFunction();\n' >"$dir/tests/c.mjs"
mkdir -p "$dir/.github/workflows"
printf 'on: push\n' >"$dir/.github/workflows/c.yml"
if output=$("$lint" "$dir" 2>&1) || [ "$(grep -c '^lint: .*FAILED' <<<"$output")" != 6 ]; then
    printf '%s\nlint accepts bad files\n' "$output"
    exit 1
fi
echo 'lint: all 6 tools find their planted mistake'
