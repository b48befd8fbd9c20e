#!/bin/bash
# Runs a command with compilers whose output fits manylinux_2_28: tools/manylinux.sh make release
#
# They are conda-forge's GCC with glibc 2.28, which micromamba installs into the cache. The C++ library is linked statically, and
# none of it is exported: those systems have one that is too old for RocksDB.
set -euo pipefail
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum
COMPILERS=$CACHE/manylinux
MACHINE=$(uname -m)
PREFIX=$COMPILERS/bin/$MACHINE-conda-linux-gnu
if [ ! -x "$PREFIX-g++" ]; then
    command -v micromamba >/dev/null || { echo "tools/manylinux.sh: micromamba is needed" >&2; exit 1; }
    platform=linux-${MACHINE/x86_64/64}
    micromamba create --quiet --yes --prefix "$COMPILERS" --channel conda-forge "gxx_$platform=12" "sysroot_$platform=2.28"
fi
# The linker takes the first folder that has the library in any form.
mkdir -p "$COMPILERS/static"
ln -sf "$("$PREFIX-g++" -print-file-name=libstdc++.a)" "$COMPILERS/static/"
# Without its specs, which would write the cache's path into the library as a place to load others from.
rm -f "$COMPILERS"/lib/gcc/*/*/specs
export CC=$PREFIX-gcc CXX=$PREFIX-g++ AR=$PREFIX-ar CARGO_TARGET_DIR=$CACHE/target-manylinux
export RUSTFLAGS="-C linker=$CC -L native=$COMPILERS/static"
exec "$@"
