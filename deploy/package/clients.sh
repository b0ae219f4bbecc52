#!/usr/bin/env bash
# Packs the client libraries: an npm package with its types, and a Python wheel. Downloads nothing.
#
# usage: deploy/package/clients.sh DIRECTORY    needs npm, tsc, and python3 with hatchling; `make package` installs them
set -euo pipefail
[ $# = 1 ] || { sed -n '2,4s/^# \?//p' "$0" >&2; exit 2; }
mkdir -p "$1"
out=$(realpath "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Packing writes next to the sources, and would include types that an earlier run left there.
tar --create --directory "$(dirname "$0")/../../src/clients" --exclude node_modules --exclude types --exclude '*.tgz' . \
    | tar --extract --directory "$work"
(cd "$work/js" && npm pack --offline --loglevel error --pack-destination "$work" >&2)
python3 -m pip wheel --quiet --disable-pip-version-check --no-index --no-deps --no-build-isolation \
    --wheel-dir "$work" "$work/python"
for package in "$work"/*.tgz "$work"/*.whl; do
    mv -f "$package" "$out/"
    echo "$out/${package##*/}"
done
