"""Finds the tools that a build needs, and manages the cache that all of a user's checkouts share."""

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

from tools.build_backend.progress import Progress

ROOT = Path(__file__).resolve().parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute() / "taskquorum"
LIBCLANG = CACHE / "libclang-18"
"""All builds use this path, because changing it recompiles RocksDB's bindings and everything that depends on them."""
_DEFAULTS = {"CC": "cc", "CXX": "c++", "AR": "ar"}


def command(variable: str) -> list[str]:
    """Returns the command in the variable CC, CXX or AR, which may have several words (`ccache g++`)."""
    return shlex.split(os.environ.get(variable) or _DEFAULTS[variable])


def output(variable: str, option: str) -> str:
    """Runs the tool in `variable` with one option and returns its output, or an empty string if the tool is missing."""
    try:
        return subprocess.run([*command(variable), option], capture_output=True, text=True, check=False).stdout.strip()
    except OSError:
        return ""


def identity(variable: str) -> list[str]:
    """Returns what decides a compiler's results. Its system root determines the version of glibc that they need."""
    return [output(variable, option) for option in ("-dumpversion", "-dumpmachine", "-print-sysroot")]


def check() -> None:
    """Exits with a one-line message that lists all missing tools, if there are any."""
    if os.name != "posix":
        raise SystemExit(
            "taskquorum: the server runs on Linux and macOS only. To run clients and agents here, install the folder "
            "client/ instead."
        )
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
    """Copies libclang to a stable path in the cache, because pip's build environment has a different path each time."""
    LIBCLANG.mkdir(parents=True, exist_ok=True)
    for library in Path(str(distribution("libclang").locate_file("clang/native"))).glob("libclang.*"):
        if not (LIBCLANG / library.name).exists():
            shutil.copyfile(library, LIBCLANG / "partial")
            (LIBCLANG / "partial").replace(LIBCLANG / library.name)


def copy_target(source: Path, copy: Path) -> None:
    """Copies cargo's target directory under cargo's own lock, so that the copy holds no half-written file."""
    import fcntl

    partial = copy.with_name(f"{copy.name}.new")
    shutil.rmtree(partial, ignore_errors=True)
    with (source / "release" / ".cargo-lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.run(["cp", "-a", source, partial], check=True)  # Unlike copytree, it keeps hard links on Linux.
    partial.rename(copy)


@contextmanager
def cache_lock(progress: Progress, name: str = "build") -> Iterator[None]:
    """Locks a part of the cache, so that only one build uses it at a time."""
    import fcntl  # Imported here because Windows has no fcntl and must still reach the message in `check`.

    try:
        CACHE.mkdir(parents=True, exist_ok=True)
        file = (CACHE / f"{name}.lock").open("w")
    except OSError as error:
        raise SystemExit(
            f"taskquorum: cannot write to {CACHE} ({error.strerror}). Set XDG_CACHE_HOME to a writable directory."
        ) from None
    with file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress.say(f"waiting for another build in {CACHE}")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield
