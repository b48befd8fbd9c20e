#!/bin/bash
# Creates a Debian base image with debootstrap and the Python of conda-forge, for machines that cannot pull an image.
#
#   docker/base.sh [IMAGE]        default taskquorum-base:<Python version>
#
# Requires root, debootstrap, micromamba and a Debian mirror (DEBIAN_MIRROR, default deb.debian.org). The file tree is cached
# outside the checkout, so a second run takes seconds. The script does nothing if the image already exists.
set -euo pipefail
VERSION=$(cat "$(dirname "$0")/../.python-version")
IMAGE=${1:-taskquorum-base:$VERSION}
MIRROR=${DEBIAN_MIRROR:-http://deb.debian.org/debian}
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum/docker
ARCHIVE=$CACHE/base-$VERSION.tar

docker image inspect "$IMAGE" >/dev/null 2>&1 && exit 0
if [ ! -f "$ARCHIVE" ]; then
    [ "$(id -u)" = 0 ] || { echo "docker/base.sh: debootstrap needs root. Run this script with sudo." >&2; exit 1; }
    command -v debootstrap >/dev/null || { echo "docker/base.sh: run apt-get install debootstrap first" >&2; exit 1; }
    mkdir -p "$CACHE"
    TREE=$(mktemp -d "$CACHE/tree.XXXXXX")
    trap 'rm -rf "$TREE"' EXIT
    debootstrap --variant=minbase --include=binutils,libstdc++6,ca-certificates bookworm "$TREE" "$MIRROR"
    rm -rf "${TREE:?}/usr/local"
    micromamba create --quiet --yes --prefix "$TREE/usr/local" --relocate-prefix /usr/local --channel conda-forge "python=$VERSION"
    rm -rf "$TREE"/var/cache/apt/archives/*.deb "$TREE"/var/lib/apt/lists/* "$TREE"/usr/share/{doc,man,locale}/*
    tar -C "$TREE" -cf "$ARCHIVE.new" .
    mv "$ARCHIVE.new" "$ARCHIVE"
fi
docker import "$ARCHIVE" "$IMAGE" >/dev/null
echo "docker/base.sh: $IMAGE is ready"
