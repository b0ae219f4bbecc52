#!/usr/bin/env bash
# Lints shell, Python, JavaScript and TypeScript files and the workflows, and type-checks those that are not tests. Reports all findings.
#
# usage: .ci/lint.sh [DIRECTORY]    by default the checkout, and then a test of the linters; `.ci/run lint` installs them first
set -euo pipefail
dir=$(realpath "${1:-$(dirname "$0")/..}")
cd "$(dirname "$0")/.."
. .ci/env.sh
lint=$PWD/.ci/lint.sh settings=$PWD/.ci/lint tools=$KVDB_TOOLS/lint
cd "$dir"
PATH=$tools/bin:$tools/node_modules/.bin:$PATH

# These files are older than the linters. Do not add to them.
exempt=(cluster-tests/tests/{outside/{client.ts,watch.mjs},contract/hosted/client.mjs} deploy/{cluster,package/build,test/run}.sh
    deploy/test/{conftest,containers,kubelet,test_{compose,image,kubernetes,package}}.py)
all=$(find . \( -name .git -o -name .kvdb -o -name .venv -o -name target -o -name node_modules \) -prune \
    -o -type f -printf '%P\n' | grep -vxFf <(printf '%s\n' "${exempt[@]}") | sort)
# A tool's configuration is no source either.
sources=$(grep -vE '(^|/)tests?/|(^|/)test_|\.(test|config)\.' <<<"$all")
code=0

# usage: check FILES PATTERN COMMAND...
check() {
    local files result=ok
    mapfile -t files < <(grep -E "$2" <<<"$1")
    shift 2
    if [ ${#files[@]} -eq 0 ]; then
        echo "lint: $1: no files"
        return
    fi
    "$@" "${files[@]}" || { code=1 result=FAILED; }
    echo "lint: $1: $result (files: ${#files[@]})"
}

check "$all" '\.sh$|^\.ci/run$' shellcheck --external-sources
check "$all" '\.py$' ruff check --quiet --no-cache --config "$settings/ruff.toml"
check "$sources" '\.py$' mypy --strict --cache-dir "$tools/mypy-cache"
check "$all" '\.[cm]?[jt]s$' eslint --max-warnings 0 --config "$tools/eslint.config.mjs"
check "$sources" '\.[cm]?[jt]s$' tsc --noEmit --strict --allowJs --checkJs --skipLibCheck --target esnext \
    --module nodenext --typeRoots "$tools/node_modules/@types" --types node
check "$all" '^\.github/workflows/.*\.yml$' actionlint
[ $# = 0 ] || exit $code

# Each tool must accept a good file and reject a bad one. Tests need no type annotations.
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
exit $code
