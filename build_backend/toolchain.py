"""The tools that a build needs, and the cache that all checkouts of a user share."""

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.metadata import distribution
from pathlib import Path

from build_backend.progress import Progress

ROOT = Path(__file__).resolve().parent.parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "taskquorum"
LIBCLANG = CACHE / "libclang-18"
"""One path for all builds: RocksDB's bindings, and all that uses them, are compiled again when it changes."""
_DEFAULTS = {"CC": "cc", "CXX": "c++", "AR": "ar"}


def command(variable: str) -> list[str]:
    """The tool that CC, CXX or AR names, which may be several words (`ccache g++`)."""
    return shlex.split(os.environ.get(variable) or _DEFAULTS[variable])


def output(variable: str, option: str) -> str:
    """What that tool prints; nothing if it is missing, which `check` reports."""
    try:
        return subprocess.run([*command(variable), option], capture_output=True, text=True, check=False).stdout.strip()
    except OSError:
        return ""


def check() -> None:
    """Ends the build with one line that names all that is missing."""
    if os.name != "posix":
        raise SystemExit("taskquorum: the server runs on Linux and macOS; for clients and agents install the folder client/")
    missing = []
    if shutil.which("cargo") is None:
        missing.append("cargo (Rust, from rustup.rs)")
    if tools := [command(variable)[0] for variable in _DEFAULTS if shutil.which(command(variable)[0]) is None]:
        source = "xcode-select --install" if sys.platform == "darwin" else "package build-essential or gcc-c++"
        missing.append(f"{', '.join(tools)} ({source})")
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        missing.append(f"Python.h (package python{sysconfig.get_python_version()}-dev)")
    if missing:
        raise SystemExit(f"taskquorum: building from source needs {'; '.join(missing)}")


def install_libclang() -> None:
    """Copies it from the build environment, which pip makes in a new place each time."""
    LIBCLANG.mkdir(parents=True, exist_ok=True)
    for library in Path(str(distribution("libclang").locate_file("clang/native"))).glob("libclang.*"):
        if not (LIBCLANG / library.name).exists():
            shutil.copyfile(library, LIBCLANG / "partial")
            (LIBCLANG / "partial").replace(LIBCLANG / library.name)


@contextmanager
def cache_lock(progress: Progress) -> Iterator[None]:
    """One build at a time works in the cache."""
    import fcntl  # Windows lacks it, and must get as far as `check`.

    try:
        CACHE.mkdir(parents=True, exist_ok=True)
        file = (CACHE / "build.lock").open("w")
    except OSError as error:
        raise SystemExit(f"taskquorum: cannot write to {CACHE} ({error.strerror}): set XDG_CACHE_HOME") from None
    with file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress.say(f"waiting for another build in {CACHE}")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield
