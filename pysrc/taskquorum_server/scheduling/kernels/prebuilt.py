"""Locates the files with the compiled kernels.

The name of each file contains a fingerprint of the sources and the platform, so outdated or unsuitable code is never loaded. The
build backend runs this file on its own, so it imports only the standard library.
"""

import contextlib
import fcntl
import hashlib
import os
import platform
import stat
import sys
from collections.abc import Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Final

LEVEL: Final = "x86-64-v3"
"""The instruction set that the kernels are compiled for if the processor supports it. Most x86-64 processors do."""
OBJECT: Final = ".object"
"""Suffix of the object file that the compiler writes."""
LIBRARY: Final = ".library"
"""Suffix of the shared library that is linked from the object file, if the machine has a linker."""
_FEATURES: Final = ("abm", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe")
"""Linux's names for the CPU features that LEVEL requires."""
_HERE: Final = Path(__file__).parent
_PYTHON: Final = f"py{sys.version_info.major}{sys.version_info.minor}"


def available() -> bool:
    """Returns whether the kernels have been compiled for this machine."""
    return bool(files())


def files() -> list[Path]:
    """Returns the existing files with kernels for this machine, with the shared libraries first."""
    name = stem()
    places = _directories()
    paths = (directory / f"{name}{suffix}" for suffix in (LIBRARY, OBJECT) for directory in places)
    return [path for path in paths if os.path.isfile(path)]


def stem() -> str:
    """Returns the name of the files without their suffix."""
    return _prefix() + fingerprint()


def fingerprint() -> str:
    """Returns a hash of everything that decides whether compiled kernels can be used.

    The version of numba is left out, because the compiled kernels run without numba.
    """
    digest = hashlib.sha256(f"{EXTENSION_SUFFIXES[0]} {has_level()}".encode())
    for source in (*sorted(_HERE.glob("*.py")), *(_HERE.parent / name for name in ("columns.py", "constants.py", "warmup.py"))):
        digest.update(source.read_bytes())
    return digest.hexdigest()[:16]


def has_level() -> bool:
    """Returns whether this machine's processor supports LEVEL."""
    try:
        with Path("/proc/cpuinfo").open() as lines:
            flags = next((line for line in lines if line.startswith("flags")), "").split()
    except OSError:
        return False
    return all(feature in flags for feature in _FEATURES)


@contextlib.contextmanager
def compiling() -> Iterator[Path]:
    """Locks the first writable directory for a compilation, deletes outdated kernels in it, and yields it.

    Raises:
        PermissionError: None of the directories is writable.
    """
    directory = _writable_directory()
    current = stem()
    with (directory / "compiling.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for path in directory.glob(f"{_prefix()}*"):
            if path.stem != current:
                path.unlink(missing_ok=True)
        yield directory


def _prefix() -> str:
    """Returns the start of the file names. Machines that share a directory do not delete each other's kernels."""
    return f"kernels-{_PYTHON}-{LEVEL if has_level() else platform.machine()}-"


def _writable_directory() -> Path:
    places = _directories()
    for directory in places:
        with contextlib.suppress(OSError):
            directory.mkdir(parents=True, exist_ok=True)
            if os.access(directory, os.W_OK) and is_trusted(directory):
                return directory
    raise PermissionError(
        f"cannot store the compiled kernels in {' or '.join(map(str, places))}. Set NUMBA_CACHE_DIR to a writable directory"
    )


def is_trusted(path: Path) -> bool:
    """Returns False for a file or directory that another user could have written. The package is as trusted as its own code."""
    status = path.stat()
    return path.is_relative_to(_HERE) or (not status.st_mode & stat.S_IWOTH and status.st_uid in (0, os.geteuid()))


def _directories() -> list[Path]:
    """Returns the directory that the operator chose, the one in the package, and the one in the user's cache, in that order."""
    chosen = os.environ.get("NUMBA_CACHE_DIR")
    cache = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))
    own = Path("taskquorum", "kernels", fingerprint())
    return [
        *([Path(chosen).absolute() / own] if chosen else []),
        _HERE / "__pycache__",
        *([cache / own] if cache.is_absolute() else []),
    ]
