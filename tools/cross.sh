#!/bin/bash
# Runs cargo for another platform on Linux x86-64: tools/cross.sh arm64|macos ARGUMENT…
#
# arm64 needs Debian's g++-aarch64-linux-gnu and qemu-user, and runs the tests under qemu. macos supports only `check`.
# micromamba installs a Rust with both targets into the cache.
set -euo pipefail
cd "$(dirname "$0")/.."
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/taskquorum
PLATFORM=$1
shift
[ -x "$CACHE/cross/bin/cargo" ] || micromamba create --quiet --yes --prefix "$CACHE/cross" --channel conda-forge \
    rust=1.94.0 rust-std-aarch64-unknown-linux-gnu=1.94.0 rust-std-aarch64-apple-darwin=1.94.0
unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
backend() { .venv/bin/python -m tools.build_backend "$@"; }

case $PLATFORM in
arm64)
    TARGET=aarch64-unknown-linux-gnu GNU=aarch64-linux-gnu
    command -v $GNU-g++ qemu-aarch64 >/dev/null || { echo "tools/cross.sh: install g++-$GNU and qemu-user first" >&2; exit 1; }
    CC=$GNU-gcc CXX=$GNU-g++ AR=$GNU-ar backend prepare
    mapfile -t variables < <(CC=$GNU-gcc CXX=$GNU-g++ backend env)
    export "${variables[@]}"
    export BINDGEN_EXTRA_CLANG_ARGS="$BINDGEN_EXTRA_CLANG_ARGS --sysroot=/usr/$GNU"
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=$GNU-gcc
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER="qemu-aarch64 -L /usr/$GNU"
    export CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_DEBUG=false
    ;;
macos)
    # Zig's compiler has the C headers of macOS. Nothing is linked, so the library for this machine stands in for RocksDB.
    TARGET=aarch64-apple-darwin ZIG=$CACHE/zig
    [ -x "$ZIG/ziglang/zig" ] || .venv/bin/python -m pip install --quiet --disable-pip-version-check --target "$ZIG" ziglang
    backend prepare
    mapfile -t variables < <(backend env)
    export "${variables[@]}"
    export BINDGEN_EXTRA_CLANG_ARGS="$BINDGEN_EXTRA_CLANG_ARGS -isystem$ZIG/ziglang/lib/libc/include/any-darwin-any"
    printf '#!/bin/sh\nexec "%s" cc -target aarch64-macos "$@"\n' "$ZIG/ziglang/zig" >"$ZIG/cc"
    chmod +x "$ZIG/cc"
    export CC_aarch64_apple_darwin=$ZIG/cc CRATE_CC_NO_DEFAULTS=1 PYO3_CROSS_PYTHON_VERSION=3.14
    ;;
*)
    echo "tools/cross.sh: the platform must be arm64 or macos, got $PLATFORM" >&2
    exit 2
    ;;
esac
export PATH=$CACHE/cross/bin:$PATH CARGO_TARGET_DIR=$CACHE/target-cross
exec cargo "$1" --locked --target $TARGET "${@:2}"
