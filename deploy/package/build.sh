#!/usr/bin/env bash
# Packs a binary of KVdb: a Debian package, a tarball, and an image for Docker, Podman and Kubernetes.
#
# usage: deploy/package/build.sh BINARY [deb] [tarball] [image]     without a name, all three
#
# environment: PACKAGES       directory for the results (`packages` beside the binary)
#
# Version and architecture are those of the binary. No Docker daemon is needed. Without root, buildah needs
# the package uidmap.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
checkout="$(cd "$here/../.." && pwd)"

die() { printf 'package: %s\n' "$*" >&2; exit 1; }

fail() { tail -n 30 "$work/log" >&2; die "$1 was not built"; }

binary=$(realpath -e "${1:-}" 2>/dev/null) || { sed -n '2,/^$/s/^# \{0,1\}//p' "$0"; exit 2; }
shift
[ $# -gt 0 ] || set -- deb tarball image
for tool in dh dpkg-buildpackage buildah; do
    command -v "$tool" >/dev/null || die "$tool is missing: run \`make setup ARGS=package\`"
done

[[ $(ldd "$binary") != *librocksdb* ]] || die "$binary needs a shared RocksDB, which servers lack: use \`make package\`"

version=$("$binary" --version | sed 's/^kvdb //')
machine=$(dpkg --print-architecture)
out="${PACKAGES:-$(dirname "$binary")/packages}"
mkdir -p "$out"
work=$(mktemp -d "$out/work.XXXXXX")
clean() {
    # Files of the image belong to other users, as buildah's namespace has them.
    [ "$(id -u)" = 0 ] || [ ! -d "$work/store" ] || buildah unshare rm -rf "$work/store"
    rm -rf "$work"
}
trap clean EXIT
# Times in the results: those of the last change, so that equal sources give equal packages.
SOURCE_DATE_EPOCH=$(git -C "$checkout" log -1 --format=%ct 2>/dev/null || date +%s)
export SOURCE_DATE_EPOCH
umask 022

# Makes the files that all three have, for installation below a prefix such as /usr.
stage() {
    local prefix=$work/usr share=$work/usr/share
    install -D "$binary" "$prefix/bin/kvdb"
    # The names of functions stay, for the backtraces of panics.
    strip --strip-debug "$prefix/bin/kvdb"
    "$binary" man --dir "$share/man/man1"
    mkdir -p "$share/bash-completion/completions" "$share/zsh/vendor-completions" "$share/fish/vendor_completions.d"
    "$binary" completions bash >"$share/bash-completion/completions/kvdb"
    "$binary" completions zsh >"$share/zsh/vendor-completions/_kvdb"
    "$binary" completions fish >"$share/fish/vendor_completions.d/kvdb.fish"
    install -D -m 644 "$checkout/deploy/kvdb.toml" "$share/doc/kvdb/kvdb.toml"
    install -D -m 644 "$checkout/deploy/kvdb.service" "$prefix/lib/systemd/system/kvdb.service"
    install -D -m 644 "$here/kvdb.sysusers" "$prefix/lib/sysusers.d/kvdb.conf"
    "$here/book.py" "$share/doc/kvdb/html" >/dev/null
    # The server's messages cite docs/, and the guides use deploy/ and the clients.
    # Hidden files stay out, because a `.env` has secrets.
    tar --create --directory "$checkout" --exclude='.*' --exclude=__pycache__ --exclude=book.toml --mode=u+w,go=rX \
        --exclude=node_modules docs src/clients/{python,js,rust/README.md} \
        deploy/{examples,kubernetes,monitoring,proxies,compose.yaml,kvdb.service,kvdb.toml} \
        | tar --extract --no-same-owner --directory "$share/doc/kvdb"
}

pack_deb() {
    local build=$work/deb/build
    mkdir -p "$build/tree/etc/kvdb"
    cp -r "$here/debian" "$build/"
    cp -r "$work/usr" "$build/tree/"
    # debhelper puts them where the release has them, and makes the scripts that go with them.
    mv "$build/tree/usr/lib/systemd/system/kvdb.service" "$build/debian/"
    mv "$build/tree/usr/lib/sysusers.d/kvdb.conf" "$build/debian/kvdb.sysusers"
    rm -r "$build/tree/usr/lib"
    cp "$here/kvdb.toml" "$here/secrets" "$build/tree/etc/kvdb/"
    printf 'kvdb (%s) stable; urgency=medium\n\n  * Version %s.\n\n -- %s  %s\n' "$version" "$version" \
        "$(sed -n 's/^Maintainer: //p' "$here/debian/control")" "$(date -R -d "@$SOURCE_DATE_EPOCH")" \
        >"$build/debian/changelog"
    (cd "$build" && dpkg-buildpackage --build=binary --no-sign) >"$work/log" 2>&1 \
        || fail "the Debian package"
    keep "$work/deb/kvdb_${version}_$machine.deb"
}

pack_tarball() {
    local name=kvdb-$version-linux-$machine
    cp -r "$work/usr" "$work/$name"
    cp "$checkout/LICENSE" "$work/$name/share/doc/kvdb/"
    # Where zsh looks below /usr/local.
    mv "$work/$name/share/zsh/vendor-completions" "$work/$name/share/zsh/site-functions"
    sed -i 's|/usr/bin/|/usr/local/bin/|' "$work/$name/lib/systemd/system/kvdb.service"
    tar --create --xz --file "$work/$name.tar.xz" --directory "$work" --sort=name --owner=0 --group=0 \
        --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name"
    keep "$work/$name.tar.xz"
}

# Prints the Debian packages with the libraries that the binary needs, and their own.
libraries() {
    local direct
    direct=$(cd "$here" && dpkg-shlibdeps -O "$binary" 2>"$work/log" | sed -e 's/^[^=]*=//' -e 's/([^)]*)//g' -e 's/,//g')
    # shellcheck disable=SC2086 # a list of names
    apt-cache depends --recurse --important $direct | grep '^[a-z]'
}

# Unpacks these packages, and the certificates of public CAs.
unpack_libraries() {
    local root=$1 packages package
    packages=$(libraries) || fail "the list of libraries"
    mkdir -p "$work/debs" "$root/var/lib/dpkg/status.d"
    # Root's own directories are closed to apt's user.
    # shellcheck disable=SC2086 # a list of names
    (cd "$work/debs" && apt-get download -qq -o APT::Sandbox::User=root $packages base-files ca-certificates) \
        || die "apt-get did not download the libraries: run \`apt-get update\`"
    for package in "$work"/debs/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar --extract --directory "$root" --keep-directory-symlink \
            --exclude='./usr/lib/*/gconv' --exclude='./usr/share/man' --exclude='./usr/share/lintian' --exclude='./var/*'
        # Scanners for vulnerabilities read the versions here.
        dpkg-deb --field "$package" >"$root/var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
    done
    mkdir -p "$root/etc/ssl/certs"
    cat "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
}

pack_image() {
    local root=$work/image/root name=kvdb-$version-image-$machine.tar store
    mkdir -p "$root/etc/kvdb" "$root/usr/bin" "$work/image/data"
    unpack_libraries "$root"
    cp "$work/usr/bin/kvdb" "$root/usr/bin/"
    cp "$here/image.toml" "$root/etc/kvdb/kvdb.toml"
    cp "$checkout/LICENSE" "$root/usr/share/doc/"
    printf 'root:x:0:0::/root:/sbin/nologin\nkvdb:x:7400:7400::/var/lib/kvdb:/sbin/nologin\n' >"$root/etc/passwd"
    printf 'root:x:0:\nkvdb:x:7400:\n' >"$root/etc/group"
    printf 'hosts: files dns\n' >"$root/etc/nsswitch.conf"
    store=(--storage-driver vfs --root "$work/store" --runroot "$work/run")
    buildah "${store[@]}" build --quiet --isolation chroot --format docker --timestamp "$SOURCE_DATE_EPOCH" \
        --label org.opencontainers.image.title=KVdb \
        --label org.opencontainers.image.description='A replicated key-value store that people program' \
        --label org.opencontainers.image.licenses=Apache-2.0 \
        --label org.opencontainers.image.version="$version" \
        --label org.opencontainers.image.revision="$(git -C "$checkout" rev-parse HEAD 2>/dev/null || true)" \
        --iidfile "$work/id" --file "$here/Containerfile" "$work/image" >"$work/log" 2>&1 || fail "the image"
    buildah "${store[@]}" push --quiet "$(cat "$work/id")" "docker-archive:$work/$name:kvdb:$version" \
        >"$work/log" 2>&1 || fail "the image's archive"
    keep "$work/$name"
}

# Moves a result to its place, whole, and prints that.
keep() {
    mv -f "$1" "$out/"
    echo "$out/${1##*/}"
}

stage
for kind in "$@"; do
    case "$kind" in
        deb | tarball | image) "pack_$kind" ;;
        *) die "\`$kind\` is none of: deb, tarball, image" ;;
    esac
done
