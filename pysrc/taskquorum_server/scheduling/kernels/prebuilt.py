"""Whether all placement kernels lie compiled beside their sources, told without loading numba.

They are in machine code for one level of x86-64, so that any processor of the last ten years can use them. numba knows neither
whether a compilation was interrupted, nor that a kernel is outdated when one that it calls from another file has changed: two
files beside its own hold the fingerprint of the compilation that began there, and of the one that finished.
"""

import contextlib
import fcntl
import hashlib
import os
import sys
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final

LEVEL: Final = "x86-64-v3"
FEATURES: Final = ("avx2", "bmi", "bmi2", "f16c", "fma", "lzcnt", "movbe")
"""What that level means, in LLVM's words."""
_SAID_BY_LINUX: Final = {"bmi": "bmi1", "lzcnt": "abm"}
_HERE: Final = Path(__file__).parent
_PYTHON: Final = f"py{sys.version_info.major}{sys.version_info.minor}"
_BEGUN: Final = f"begun.{_PYTHON}"
_FINISHED: Final = f"finished.{_PYTHON}"


def available() -> bool:
    """Whether loading the kernels is sure to take seconds, not the minutes of compiling them."""
    try:
        return not os.environ.get("NUMBA_CACHE_DIR") and _has_level() and is_finished(_HERE / "__pycache__", version("numba"))
    except PackageNotFoundError:  # Installed without its metadata, as in a slim image.
        return False


def fingerprint(numba_version: str) -> str:
    """Differs whenever the machine code would."""
    digest = hashlib.sha256(f"{_PYTHON} {numba_version} {_has_level()}".encode())
    for source in (*sorted(_HERE.glob("*.py")), *(_HERE.parent / name for name in ("columns.py", "constants.py", "warmup.py"))):
        digest.update(source.read_bytes())
    return digest.hexdigest()[:16]


def is_finished(directory: Path, numba_version: str) -> bool:
    try:
        return (directory / _FINISHED).read_text() == fingerprint(numba_version)
    except OSError:
        return False


@contextlib.contextmanager
def compiling(directory: Path, numba_version: str) -> Iterator[None]:
    """Around a compilation into `directory`: one process at a time, on top of nothing outdated. An interrupted one goes on."""
    if not os.access(directory, os.W_OK):
        yield
        return
    wanted = fingerprint(numba_version)
    with (directory / _BEGUN).open("a+") as begun:
        fcntl.flock(begun, fcntl.LOCK_EX)
        begun.seek(0)
        if begun.read() != wanted:
            for outdated in (directory / _FINISHED, *directory.glob(f"*.{_PYTHON}.*nb[ic]")):
                outdated.unlink(missing_ok=True)
            begun.truncate(0)
            begun.write(wanted)
            begun.flush()
        yield
        if not is_finished(directory, numba_version):
            (directory / _FINISHED).write_text(wanted)


def _has_level() -> bool:
    try:
        flags = Path("/proc/cpuinfo").read_text().partition("flags")[2].partition("\n")[0].split()
    except OSError:
        return False
    return all(_SAID_BY_LINUX.get(feature, feature) in flags for feature in FEATURES)
