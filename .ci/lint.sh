#!/usr/bin/env bash
# Lints shell, Python, JavaScript and TypeScript files and the workflows, and type-checks those that are not tests. Reports all findings.
#
# usage: .ci/lint.sh [DIRECTORY]    the checkout by default; `make lint` installs the tools first
set -euo pipefail
settings=$(realpath "$(dirname "$0")/lint")
cd "${1:-$settings/../..}"
tools=${KVDB_TOOLS:?run this by make lint}/lint
PATH=$tools/bin:$tools/node_modules/.bin:$PATH

all=$(find . \( -name .git -o -name .kvdb -o -name .venv -o -name target -o -name node_modules \) -prune \
    -o -type f -printf '%P\n' | grep -vxFf "$settings/exempt.txt" | sort)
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

check "$all" '\.sh$|^\.ci/run$' shellcheck
check "$all" '\.py$' ruff check --quiet --no-cache --config "$settings/ruff.toml"
check "$sources" '\.py$' mypy --strict --cache-dir "$tools/mypy-cache"
check "$all" '\.[cm]?[jt]s$' eslint --max-warnings 0 --config "$tools/eslint.config.mjs"
check "$sources" '\.[cm]?[jt]s$' tsc --noEmit --strict --allowJs --checkJs --skipLibCheck --target esnext \
    --module nodenext --typeRoots "$tools/node_modules/@types" --types node
check "$all" '^\.github/workflows/.*\.yml$' actionlint
exit $code
