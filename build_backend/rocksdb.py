"""Compiles the locked RocksDB into one static library, which the crate then links.

The crate's own build script compiles 343 files, and most of that time goes into reading the same headers again. So the sources
are compiled as a few large units, as RocksDB's own `make unity.a` does, with the definitions of the crate's build script and the
optimisation of RocksDB's Makefile (-O2). Elsewhere than on Linux the crate compiles it. `ROCKSDB_LIB_DIR` names a folder with a
finished `librocksdb.a` instead: of the locked version, with -fPIC, and with no compression but lz4.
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

from build_backend import toolchain
from build_backend.progress import Progress

LIBRARY = "librocksdb.a"
UNITS = 8
"""About a minute each on one core. More units read more headers; fewer leave cores idle and need more memory each."""
UNUSED = re.compile(
    r"tools/|test_util/transaction|util/build_version|utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|env_mirror"
    r"|fault_injection|option_change_migration|persistent_cache|secondary_index|simulator_cache|sorted_run_builder"
    r"|transactions/(?!snapshot_checker))"
)
"""Sources that the linker would drop. If `store` comes to need one, its tests no longer link."""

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
    """Where the crate finds the library."""
    given = os.environ.get("ROCKSDB_LIB_DIR")
    if not given and sys.platform != "linux":
        return {}
    return {"ROCKSDB_STATIC": "1", "ROCKSDB_LIB_DIR": os.path.abspath(given or _cached())}


def install(progress: Progress) -> None:
    """Compiles the library unless it is there."""
    folder = environment().get("ROCKSDB_LIB_DIR")
    if folder is None:
        progress.say("RocksDB: compiled with the crate librocksdb-sys, which takes minutes the first time")
    elif not Path(folder, LIBRARY).exists():
        if Path(folder) != _cached():
            raise SystemExit(f"taskquorum: ROCKSDB_LIB_DIR is {folder}, which holds no {LIBRARY}")
        progress.say(f"RocksDB: compiling for minutes, once: later builds find it in {toolchain.CACHE}")
        _compile(Path(folder), progress)


def jobs() -> int:
    """Compilers at once, by CARGO_BUILD_JOBS as cargo reads it: a number, so many fewer than the cores, or `default`."""
    given, cores = os.environ.get("CARGO_BUILD_JOBS") or "default", os.cpu_count() or 1
    if given == "default":
        return cores
    if not re.fullmatch(r"-?[1-9][0-9]*", given):
        raise SystemExit(f"taskquorum: CARGO_BUILD_JOBS is a number other than 0, or default, not {given!r}")
    return max(1, cores + int(given)) if given.startswith("-") else int(given)


def _cached() -> Path:
    """A folder for each version, compiler and set of options."""
    packages = tomllib.loads((toolchain.ROOT / "Cargo.lock").read_text())["package"]
    version = next(package["version"] for package in packages if package["name"] == "librocksdb-sys")
    compiler = [toolchain.output("CXX", option) for option in ("-dumpversion", "-dumpmachine")]
    recipe = repr((version, compiler, FLAGS, DEFINITIONS, UNUSED.pattern))
    return toolchain.CACHE / f"rocksdb-{hashlib.sha256(recipe.encode()).hexdigest()[:12]}"


def _crates() -> dict[str, Path]:
    """The sources of the locked crates, which cargo downloads if need be."""
    command = ["cargo", "metadata", "--quiet", "--format-version", "1", "--locked"]
    done = subprocess.run(command, cwd=toolchain.ROOT, check=False, stdout=subprocess.PIPE)
    if done.returncode != 0:
        raise SystemExit("taskquorum: cargo could not fetch the locked crates")
    return {package["name"]: Path(package["manifest_path"]).parent for package in json.loads(done.stdout)["packages"]}


def _units(root: Path, files: list[str]) -> list[list[str]]:
    """`files` in their order, cut into UNITS parts of about equal size in bytes."""
    sizes = [(root / file).stat().st_size for file in files]
    parts: list[list[str]] = [[] for _ in range(UNITS)]
    before = 0
    for file, size in zip(files, sizes, strict=True):
        parts[before * UNITS // sum(sizes)].append(file)
        before += size
    return parts


def _compile(target: Path, progress: Progress) -> None:
    """Leaves librocksdb.a in `target`, whole or not at all."""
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
