"""Compiles the locked version of RocksDB into one static library, which the `librocksdb-sys` crate then links.

The crate's own build script compiles 343 files, and spends most of its time parsing the same headers again. This module compiles
the sources as a few large units instead, like RocksDB's `make unity.a`. It uses the crate's preprocessor definitions and the
optimisation level of RocksDB's Makefile (-O2). On systems other than Linux, the crate compiles RocksDB itself.

To use a prebuilt library, set `ROCKSDB_LIB_DIR` to a folder that contains `librocksdb.a`. It must be the locked version, built
with -fPIC, with lz4 as its only compression, and on macOS with -DHAVE_FULLFSYNC.
"""

import hashlib
import json
import os
import re
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from tools.build_backend import toolchain
from tools.build_backend.progress import Progress

LIBRARY = "librocksdb.a"
UNITS = 8
"""Number of compilation units, each taking about a minute. More units parse more headers; fewer need more memory and idle cores.
"""
UNUSED = re.compile(
    r"tools/|test_util/transaction|util/build_version|utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|env_mirror"
    r"|fault_injection|option_change_migration|persistent_cache|secondary_index|simulator_cache|sorted_run_builder"
    r"|transactions/(?!snapshot_checker|write_prepared_txn_db))"
)
"""Sources that are skipped because the linker would drop them. If `store` starts to need one, its tests fail to link.

Nothing opens a `write_prepared_txn_db`, but GCC guesses the targets of virtual calls and so refers to it.
"""

DEFINITIONS = [
    "LZ4=1",
    "NDEBUG=1",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
]
FLAGS = ["-O2", "-std=c++20", "-fPIC", "-ffunction-sections", "-fdata-sections", "-include", "cstdint", "-w"]


def environment() -> dict[str, str]:
    """Returns the environment variables that point the crate to the library, or that configure its own build."""
    given = os.environ.get("ROCKSDB_LIB_DIR")
    if not given and sys.platform != "linux":
        # Without this definition, a sync on macOS leaves the data in the drive's cache, and the crate does not set it.
        # Target-specific flags are added to the user's own CXXFLAGS.
        return {f"CXXFLAGS_{processor}_apple_darwin": "-DHAVE_FULLFSYNC" for processor in ("aarch64", "x86_64")}
    return {"ROCKSDB_STATIC": "1", "ROCKSDB_LIB_DIR": os.path.abspath(given or _cached())}


def install(progress: Progress) -> None:
    """Compiles the library unless it already exists."""
    folder = environment().get("ROCKSDB_LIB_DIR")
    if folder is None:
        progress.say("RocksDB: the crate librocksdb-sys will compile it, which takes several minutes the first time")
    elif not Path(folder, LIBRARY).exists():
        if Path(folder) != _cached():
            raise SystemExit(
                f"taskquorum: ROCKSDB_LIB_DIR is {folder}, which holds no {LIBRARY}. Correct it, or unset it to compile RocksDB."
            )
        progress.say(f"RocksDB: compiling. This takes several minutes, and later builds reuse the result from {toolchain.CACHE}")
        _compile(Path(folder), progress)


def jobs() -> int:
    """Returns the number of parallel compiler jobs, reading CARGO_BUILD_JOBS as cargo does.

    The variable is a positive number, a negative number that is added to the number of cores, or `default`.
    """
    given, cores = os.environ.get("CARGO_BUILD_JOBS") or "default", os.cpu_count() or 1
    if given == "default":
        return cores
    if not re.fullmatch(r"-?[1-9][0-9]*", given):
        raise SystemExit(f"taskquorum: CARGO_BUILD_JOBS must be a non-zero integer or `default`, got {given!r}")
    return max(1, cores + int(given)) if given.startswith("-") else int(given)


def _cached() -> Path:
    """Returns the cache folder for the current RocksDB version, compiler and options."""
    packages = tomllib.loads((toolchain.ROOT / "Cargo.lock").read_text())["package"]
    version = next(package["version"] for package in packages if package["name"] == "librocksdb-sys")
    recipe = repr((version, toolchain.identity("CXX"), FLAGS, DEFINITIONS, UNUSED.pattern))
    return toolchain.CACHE / f"rocksdb-{hashlib.sha256(recipe.encode()).hexdigest()[:12]}"


def _crates() -> dict[str, Path]:
    """Returns the source directory of each locked crate. Cargo downloads them if necessary."""
    command = ["cargo", "metadata", "--quiet", "--format-version", "1", "--locked"]
    done = subprocess.run(command, cwd=toolchain.ROOT, check=False, stdout=subprocess.PIPE)
    if done.returncode != 0:
        raise SystemExit(
            "taskquorum: cargo could not fetch the locked crates. See its output above, and check that the registry is reachable."
        )
    return {package["name"]: Path(package["manifest_path"]).parent for package in json.loads(done.stdout)["packages"]}


def _units(root: Path, files: list[str]) -> list[list[str]]:
    """Splits `files` into `UNITS` consecutive parts of about the same size in bytes."""
    sizes = [(root / file).stat().st_size for file in files]
    parts: list[list[str]] = [[] for _ in range(UNITS)]
    before = 0
    for file, size in zip(files, sizes, strict=True):
        parts[before * UNITS // sum(sizes)].append(file)
        before += size
    return parts


def _compile(target: Path, progress: Progress) -> None:
    """Compiles librocksdb.a and moves it into `target` atomically."""
    crates = _crates()
    bindings, lz4 = crates["librocksdb-sys"], crates["lz4-sys"]
    root = bindings / "rocksdb"
    files = [file for file in (bindings / "rocksdb_lib_sources.txt").read_text().split() if not UNUSED.match(file)]
    includes = [f"-I{path}" for path in (root / "include", root, bindings, lz4 / "liblz4" / "lib")]
    compiler = [*toolchain.command("CXX"), *FLAGS, *(f"-D{name}" for name in DEFINITIONS), *includes]
    target.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=target) as scratch, ThreadPoolExecutor(jobs()) as pool:

        def compiled(number: int, part: list[str]) -> str:
            unit = Path(scratch, f"unit{number}.cc")
            unit.write_text("".join(f'#include "{file}"\n' for file in part))
            progress.say(f"RocksDB: compiling unit {number + 1} of {len(parts)}")
            progress.run("RocksDB", [*compiler, "-c", unit, "-o", unit.with_suffix(".o")], target)
            return str(unit.with_suffix(".o"))

        parts = [*_units(root, files), ["build_version.cc"]]
        objects = list(pool.map(compiled, range(len(parts)), parts))
        library = Path(scratch, LIBRARY)
        progress.run("RocksDB", [*toolchain.command("AR"), "crs", library, *objects], target)
        library.replace(target / library.name)
