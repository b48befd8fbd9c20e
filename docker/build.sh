#!/bin/bash
# Builds the image from dist/*.whl and a wheelhouse of its locked dependencies.
#
#   docker/build.sh [IMAGE…]      default task-coordinator:latest, and taskquorum:dev for the suites of tests/fault_suites/
#
# `make docker-image` builds the wheel first. Set BASE to use a base image other than the one from docker/base.sh. The context
# is kept in the cache, outside the checkout. The wheelhouse is downloaded again only when the requirements change.
set -euo pipefail
cd "$(dirname "$0")/.."
IMAGES=("${@:-task-coordinator:latest}")
[ $# -gt 0 ] || IMAGES+=(taskquorum:dev)
CONTEXT=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum/docker/context
PYTHON=${PYTHON:-.venv/bin/python}
WHEELS=(dist/taskquorum-*.whl)
[ -f "${WHEELS[0]}" ] || { echo "docker/build.sh: dist/taskquorum-*.whl was not found. Run make docker-image." >&2; exit 1; }

if [ -z "${BASE:-}" ]; then
    BASE=taskquorum-base:$(cat .python-version)
    docker/base.sh "$BASE"
fi
mkdir -p "$CONTEXT/wheelhouse" "$CONTEXT/requirements"
if ! cat tools/requirements/{runtime,image}.txt | cmp -s - <(cat "$CONTEXT"/requirements/{runtime,image}.txt 2>/dev/null); then
    rm -rf "$CONTEXT/wheelhouse"
    # The wheels must fit the image's glibc 2.36, even if this machine has a newer one.
    PLATFORMS=(--platform=manylinux{2014,_2_{17..36}}_"$(uname -m)")
    "$PYTHON" -m pip download --quiet --only-binary :all: "${PLATFORMS[@]}" --python-version "$(cat .python-version)" \
        -r tools/requirements/image.txt -d "$CONTEXT/wheelhouse"
    cp tools/requirements/{runtime,image}.txt "$CONTEXT/requirements/"
fi
rm -rf "$CONTEXT/dist"
mkdir "$CONTEXT/dist"
cp "${WHEELS[0]}" "$CONTEXT/dist/"
cp docker/{prune,slim}.py "$CONTEXT/"
docker build --quiet --build-arg "BASE=$BASE" -f docker/Dockerfile "${IMAGES[@]/#/--tag=}" "$CONTEXT" >/dev/null
echo "docker/build.sh: ${IMAGES[*]} ready"
