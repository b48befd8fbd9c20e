#!/bin/bash
# Runs Python for Windows under Wine, with the client and pytest installed: tools/wine.sh -m pytest tests/sdk
#
# It needs Debian's wine. micromamba installs Python into the cache, and pip adds the Windows wheels of the locked packages.
set -euo pipefail
cd "$(dirname "$0")/.."
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum
WINDOWS=$CACHE/windows
command -v wine >/dev/null || { echo "tools/wine.sh: install wine first" >&2; exit 1; }
[ -f "$WINDOWS/python.exe" ] || micromamba create --quiet --yes --prefix "$WINDOWS" --platform win-64 --channel conda-forge python=3.14
# pip evaluates markers for this machine, so the packages that only Windows needs are named.
[ -d "$WINDOWS/Lib/site-packages/pytest" ] || .venv/bin/python -m pip install --quiet --disable-pip-version-check --no-compile \
    --target "$WINDOWS/Lib/site-packages" --platform win_amd64 --python-version 3.14 --only-binary :all: \
    --constraint <(grep -h == tools/requirements/{runtime,dev}.txt) \
    aiohttp orjson psutil webencodings msgspec rich typer pydantic hypothesis jsonschema pytest pytest-asyncio pytest-timeout colorama tzdata
# Wine 8 aborts in this module, without which `platform` asks the registry instead.
rm -f "$WINDOWS/DLLs/_wmi.pyd"
# Wine 8 also lacks the library from which Rust's programs, such as Pydantic, get random numbers. This one forwards the call.
printf 'LIBRARY bcryptprimitives\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$WINDOWS/random.def"
[ -f "$WINDOWS/bcryptprimitives.dll" ] || ld -m i386pep --shared -e 0 -o "$WINDOWS/bcryptprimitives.dll" "$WINDOWS/random.def"
# The checkout's `taskquorum` is the client package. The server's package is left out, as on a real Windows machine.
ln -sfn "$PWD/pysrc/taskquorum" "$WINDOWS/Lib/site-packages/taskquorum"
export WINEPREFIX=$CACHE/wine WINEDEBUG=-all WINEDLLOVERRIDES="mscoree,mshtml=" WINEPATH="Z:$WINDOWS/Library/bin"
[ -d "$WINEPREFIX" ] || wine winecfg -v win10
# Python under Wine cannot use a file as a standard stream, so each is a pipe.
true | wine "$WINDOWS/python.exe" "$@" 2>&1 | cat
