#!/bin/bash
# Runs a command in which `docker` means Podman: docker/podman.sh make docker-test
#
# Requires root, and Debian's podman, runc, netavark and aardvark-dns. micromamba installs Compose, which uses Podman's API.
set -euo pipefail
COMPOSE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum/compose
[ -d "$COMPOSE" ] || micromamba create --quiet --yes --prefix "$COMPOSE" --channel conda-forge docker-compose
SHIM=$(mktemp -d)
# Podman asks for limits above the caller's, so that no container starts where limits cannot be raised. This runtime drops the
# request, and containers inherit the caller's limits.
cat >"$SHIM/runc" <<'END'
#!/bin/sh
for argument; do
    case ${before:-} in --bundle) file=$argument/config.json ;; --process) file=$argument ;; *) file= ;; esac
    [ -z "$file" ] || sed -i 's/"rlimits":\[[^]]*\]/"rlimits":[]/' "$file"
    before=$argument
done
exec /usr/sbin/runc "$@"
END
chmod +x "$SHIM/runc"
export CONTAINERS_CONF=$SHIM/containers.conf
printf '[engine]\nruntime = "runc"\n[engine.runtimes]\nrunc = ["%s"]\n' "$SHIM/runc" >"$CONTAINERS_CONF"
podman system service --time 0 "unix://$SHIM/socket" &
trap 'kill $!; rm -rf "$SHIM"' EXIT
ln -s "$(command -v podman)" "$SHIM/docker"
ln -s "$(find "$COMPOSE" -name docker-compose -type f -print -quit)" "$SHIM/docker-compose"
# The OCI format has no HEALTHCHECK.
PATH=$SHIM:$PATH DOCKER_HOST=unix://$SHIM/socket BUILDAH_FORMAT=docker "$@"
