#!/usr/bin/env bash
# Installs tools for tests and linters into $KVDB_TOOLS, without root. Does nothing if they are there.
#
# usage: .ci/setup/tools.sh crate NAME VERSION   a program written in Rust, unless the PATH has this version or a later one
#        .ci/setup/tools.sh conda NAME VERSION [PROGRAM]   the same for any other package, with PROGRAM as NAME; needs micromamba
#        .ci/setup/tools.sh unstable NAME VERSION PACKAGE  the same for a program of Debian unstable; needs a Debian mirror in apt
#        .ci/setup/tools.sh node VERSION         the same for Node with npm; needs micromamba
#        .ci/setup/tools.sh pinned NAME VERSION  exactly this version, under its name and not on the PATH; needs micromamba
#        .ci/setup/tools.sh packages DIRECTORY   the requirements.txt and package.json of a directory, under its name
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=${KVDB_TOOLS:?use setup.sh}

say() { printf 'setup: %s\n' "$*" >&2; }

has_version() {
    local name=$1 version=$2 found
    # cargo-mutants expects the name of its subcommand, as cargo passes it.
    found=$({ "$name" --version || "$name" "${name#cargo-}" --version; } 2>/dev/null \
        | sed -n '1s/^\([^ ]* \)\?\(server v=\|Version: \|(PostgreSQL) \|v\)\?\([0-9.]*\).*/\3/p') || true
    printf '%s\n' "$version" "${found:-0}" | sort --version-sort --check=quiet
}

install_conda() {
    local name=$1 version=$2 program=${3:-$1}
    has_version "$name" "$version" && return
    command -v micromamba >/dev/null || return 1
    mkdir -p "$tools/bin"
    say "installing $name from conda-forge"
    micromamba create --quiet --yes --prefix "$tools/$name" --channel conda-forge "$name>=$version" \
        && ln -sf "../$name/bin/$program" "$tools/bin/$name"
}

install_node() {
    local version=$1
    has_version node "$version" && command -v npm >/dev/null && return
    command -v micromamba >/dev/null || return 1
    mkdir -p "$tools/bin"
    say "installing Node $version from conda-forge"
    micromamba create --quiet --yes --prefix "$tools/nodejs" --channel conda-forge "nodejs=$version" \
        && ln -sf ../nodejs/bin/{node,npm} "$tools/bin/"
}

# apt works in a temporary directory and without its update hooks, so the system never sees the packages of unstable.
install_unstable() (
    name=$1 version=$2 package=$3
    has_version "$name" "$version" && return
    mirror=$(apt-get indextargets --format "\$(REPO_URI)" 'Label: Debian' 2>/dev/null | sed -n 1p)
    [ -n "$mirror" ] || { say "apt knows no Debian mirror: on Debian, run apt-get update first"; return 1; }
    say "installing $name from Debian unstable"
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    cd "$dir"
    mkdir -p lists/partial download
    # Started by root, apt downloads as the user _apt.
    chmod 755 .
    [ "$(id -u)" != 0 ] || chown _apt download
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror unstable main" >sources.list
    cat >apt.conf <<END
Dir { State "$dir"; Cache "$dir"; Etc::SourceList "$dir/sources.list"; Etc::SourceParts "/dev/null"; };
#clear APT::Update;
END
    apt-get -qq -c apt.conf update
    (cd download && apt-get -qq -c ../apt.conf download "$package/unstable")
    dpkg-deb -x download/*.deb files
    # A later build may need a newer glibc than the system has.
    has_version "files/usr/bin/$name" "$version" || { say "this $name is too old or does not start here"; return 1; }
    install -D "files/usr/bin/$name" "$tools/bin/$name"
)

install_pinned() {
    local name=$1 version=$2
    compgen -G "$tools/$name/conda-meta/$name-$version-*.json" >/dev/null && return
    command -v micromamba >/dev/null || return 1
    say "installing $name $version from conda-forge"
    micromamba create --quiet --yes --prefix "$tools/$name" --channel conda-forge "$name==$version"
}

install_crate() {
    local name=$1 version=$2
    install_conda "$name" "$version" && return
    say "building $name $version once (about 4 minutes on 2 cores)"
    env -u CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false \
        cargo install --quiet --locked --debug --force --root "$tools" "$name@$version"
}

install_packages() {
    local lists=$1 dir=$tools/${1##*/} wanted
    wanted=$(cat "$lists/requirements.txt" "$lists/package.json" 2>/dev/null) || true
    if [ "$(cat "$dir/installed" 2>/dev/null)" != "$wanted" ]; then
        say "installing the tools of $lists"
        rm -rf "$dir"
        python3 -m venv "$dir"
        "$dir/bin/pip" install --quiet --disable-pip-version-check -r "$lists/requirements.txt"
        if [ -e "$lists/package.json" ]; then
            cp "$lists/package.json" "$dir/"
            (cd "$dir" && npm install --loglevel error --no-audit --no-fund >/dev/null)
        fi
        printf '%s\n' "$wanted" >"$dir/installed"
    fi
    find "$lists" -name '*.config.mjs' -exec cp {} "$dir/" \;
}

case "${1:-}" in
    crate) install_crate "$2" "$3" ;;
    conda) install_conda "$2" "$3" "${4:-}" ;;
    unstable) install_unstable "$2" "$3" "$4" ;;
    node) install_node "$2" ;;
    pinned) install_pinned "$2" "$3" ;;
    packages) install_packages "$2" ;;
    *) sed -n '2,9s/^# \?//p' .ci/setup/tools.sh >&2; exit 2 ;;
esac
