#!/usr/bin/env bash
# Tests the packages, the image, the Kubernetes manifests and the compose file with real nodes.
#
# usage: deploy/test/run.sh BINARY [ARGUMENT…]     arguments of pytest, such as `-k kubernetes`
#
# environment: KVDB_CACHE      directory for a bare Debian system and the Python packages (~/.cache/kvdb)
#              KVDB_RELEASED   binary of a release, to test the upgrade from; skipped if it is missing
#
# The TLS manifests need kubectl, and the backup to S3 needs rclone; their tests are skipped otherwise.
# Needs root, for namespaces and chroot. All nodes run in a network of their own, and end with this script.
set -euo pipefail
cd "$(dirname "$0")"

die() { printf 'deploy test: %s\n' "$*" >&2; exit 1; }
say() { printf 'deploy test: %s\n' "$*" >&2; }

binary=$(realpath -e "${1:-}" 2>/dev/null) || { sed -n '2,/^$/s/^# \{0,1\}//p' "$0"; exit 2; }
shift
[ "$(id -u)" = 0 ] || die "must run as root"
cache="${KVDB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kvdb}/deploy-test"
mkdir -p "$cache"

# The Python packages, again only if their list has changed.
if ! cmp -s requirements.txt "$cache/requirements.txt"; then
    say "installing Python packages"
    rm -rf "$cache/venv"
    python3 -m venv "$cache/venv"
    "$cache/venv/bin/pip" install --quiet --disable-pip-version-check -r requirements.txt
    cp requirements.txt "$cache/"
fi

# A bare Debian system with systemd, of which each package test gets a copy.
if [ ! -e "$cache/debian/etc/debian_version" ]; then
    say "installing a bare Debian system"
    rm -rf "$cache/debian" "$cache/debian.new"
    # shellcheck disable=SC1091 # every Debian has it
    release=$(. /etc/os-release && echo "$VERSION_CODENAME")
    # From where this machine takes its packages.
    mirror=$(apt-get indextargets --format "\$(SITE)" "Codename: $release" | head -n 1)
    debootstrap --variant=minbase --include=systemd "$release" "$cache/debian.new" "$mirror" >"$cache/log" 2>&1 \
        || { tail -n 20 "$cache/log" >&2; die "no Debian system (log: $cache/log)"; }
    mv "$cache/debian.new" "$cache/debian"
fi

export PYTHONDONTWRITEBYTECODE=1
"$cache/venv/bin/ruff" check --quiet --no-cache .
"$cache/venv/bin/ruff" format --check --quiet --no-cache .
"$cache/venv/bin/mypy" --no-error-summary --cache-dir "$cache/mypy" .

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Hardly compressed: these packages live for a minute.
export DPKG_DEB_COMPRESSOR_TYPE=none XZ_OPT=-0
PACKAGES=$work/packages ../package/build.sh "$binary"
if [ -x "${KVDB_RELEASED:-}" ]; then
     PACKAGES=$work/released ../package/build.sh "$KVDB_RELEASED" deb
fi
skopeo copy --quiet docker-archive:"$(echo "$work"/packages/*.tar)" oci:"$work/oci:test"
umoci unpack --image "$work/oci:test" "$work/bundle" 2>/dev/null
# As Docker and Kubernetes do.
touch "$work/bundle/rootfs/etc/hosts"

export KVDB_TEST_BUNDLE=$work/bundle KVDB_TEST_PACKAGES=$work/packages KVDB_TEST_RELEASED=$work/released
export KVDB_TEST_DEBIAN=$cache/debian
# shellcheck disable=SC2016 # the inner shell expands it
../../.ci/isolated.sh unshare --net --mount --pid --fork --mount-proc --kill-child -- bash -c '
    set -e
    mount -t tmpfs tmpfs /run
    ip link set lo up
    exec "$@"
' run "$cache/venv/bin/python" -m pytest --basetemp "$work/tests" "$@"
