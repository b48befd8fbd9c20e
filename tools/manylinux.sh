#!/bin/bash
# Runs a command with compilers that produce manylinux_2_28 binaries: tools/manylinux.sh make release
#
# The compilers are conda-forge's GCC with glibc 2.28, which micromamba installs into the cache. The C++ standard library is
# linked statically and its symbols are hidden, because the version on those systems is too old for RocksDB.
set -euo pipefail
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum
COMPILERS=$CACHE/manylinux-gcc16
MACHINE=$(uname -m)
PREFIX=$COMPILERS/bin/$MACHINE-conda-linux-gnu
if [ ! -x "$PREFIX-g++" ]; then
    command -v micromamba >/dev/null || { echo "tools/manylinux.sh: install micromamba first" >&2; exit 1; }
    platform=linux-${MACHINE/x86_64/64}
    micromamba create --quiet --yes --prefix "$COMPILERS" --channel conda-forge "gxx_$platform=16" "sysroot_$platform=2.28"
fi
# The linker uses the first folder that contains the library, whether it is static or shared.
mkdir -p "$COMPILERS/static"
ln -sf "$("$PREFIX-g++" -print-file-name=libstdc++.a)" "$COMPILERS/static/"
# Disable GCC's specs file, which would embed the cache's path in the library as a run-time search path.
rm -f "$COMPILERS"/lib/gcc/*/*/specs
# An enclosing `make` exports the RocksDB that the system's compiler has built, which needs the system's glibc.
unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
export CC=$PREFIX-gcc CXX=$PREFIX-g++ AR=$PREFIX-ar CARGO_TARGET_DIR=$CACHE/target-manylinux
export RUSTFLAGS="-C linker=$CC -L native=$COMPILERS/static"
exec "$@"
