#!/bin/bash
# Runs a command in which `docker` means Podman: docker/podman.sh make docker-test
#
# Requires root, and Debian's podman, netavark and aardvark-dns. micromamba installs Compose, which uses Podman's API.
set -euo pipefail
COMPOSE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum/compose
[ -d "$COMPOSE" ] || micromamba create --quiet --yes --prefix "$COMPOSE" --channel conda-forge docker-compose
SHIM=$(mktemp -d)
podman system service --time 0 "unix://$SHIM/socket" &
trap 'kill $!; rm -rf "$SHIM"' EXIT
ln -s "$(command -v podman)" "$SHIM/docker"
ln -s "$(find "$COMPOSE" -name docker-compose -type f -print -quit)" "$SHIM/docker-compose"
# The OCI format has no HEALTHCHECK.
PATH=$SHIM:$PATH DOCKER_HOST=unix://$SHIM/socket BUILDAH_FORMAT=docker "$@"
