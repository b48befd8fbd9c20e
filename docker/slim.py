"""Collects in a folder what the virtual environment that runs this needs of the system, and nothing else.

    ENVIRONMENT/bin/python slim.py FOLDER

That is the interpreter and its library, each shared library that something is linked to, certificates, and a shell with a few
commands: 45 MB, a third of a Debian image with Python, and no package manager. The Dockerfile's first stage runs it.
"""

import contextlib
import importlib
import os
import pkgutil
import re
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import taskquorum
import taskquorum_server

PROGRAMS = ("bash", "sh", "cat", "env", "id", "ls", "sleep")
SYSTEM = ("/etc/nsswitch.conf", "/etc/os-release", "/etc/ssl", "/usr/lib/ssl", "/usr/share/ca-certificates")
MERGED = ("bin", "lib", "lib64", "sbin")
# Parts of Python's library that no program at work imports.
UNUSED = shutil.ignore_patterns(
    "test", "tests", "idlelib", "lib2to3", "pydoc_data", "ensurepip", "tkinter", "turtledemo", "config-*", "*-packages"
)
USERS = "root:x:0:0:root:/root:/bin/bash\ntaskquorum:x:10001:10001::/data:/bin/bash\n"
GROUPS = "root:x:0:\ntaskquorum:x:10001:\n"


def import_all() -> None:
    """Imports every module of ours, so that Python keeps the bytecode of what they use, and of nothing else."""
    for package in (taskquorum, taskquorum_server):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                # An extra that the image does not have.
                with contextlib.suppress(ImportError):
                    importlib.import_module(module.name)


def take(path: Path, root: Path, unused: Callable[[Any, list[str]], set[str]] | None = None) -> None:
    """Copies a file or folder to the same place below `root`, but for what is `unused`; a link with what it leads to."""
    path = path.parent.resolve() / path.name
    copy = root / path.relative_to("/")
    if copy.exists() or copy.is_symlink():
        return
    copy.parent.mkdir(parents=True, exist_ok=True)
    if path.is_symlink():
        copy.symlink_to(path.readlink())
        take(path.parent / path.readlink(), root)
    elif path.is_dir():
        shutil.copytree(path, copy, symlinks=True, ignore=unused)
    else:
        shutil.copy2(path, copy)


def libraries(files: Iterable[Path]) -> set[Path]:
    """The system's shared libraries that these files are linked to, over however many others."""
    said = subprocess.run(["ldd", *map(str, files)], capture_output=True, text=True).stdout
    missing = re.findall(r"(\S+) => not found", said)
    if missing:
        raise SystemExit(f"slim.py: not found: {', '.join(sorted(set(missing)))}")
    return {Path(found) for found in re.findall(r"(?:=> |^\t)(/\S+) \(0x", said, re.MULTILINE)}


def main(root: Path) -> None:
    import_all()
    root.mkdir()
    for name in MERGED:
        if Path("/", name).is_symlink():
            (root / name).symlink_to(Path("/", name).readlink())
    environment, library = Path(sys.prefix), Path(sysconfig.get_path("stdlib"))
    interpreter = Path(sys.base_prefix, "bin", "python3")
    programs = [interpreter, *(Path(found) for found in map(shutil.which, PROGRAMS) if found)]
    take(library, root, UNUSED)
    for path in (*programs, *map(Path, SYSTEM)):
        take(path, root)
    linked = [*programs, *environment.rglob("*.so*"), *library.rglob("*.so")]
    for path in libraries(linked):
        if not path.is_relative_to(environment):
            take(path, root)
    (root / "tmp").mkdir()
    (root / "tmp").chmod(0o1777)
    (root / "etc/passwd").write_text(USERS)
    (root / "etc/group").write_text(GROUPS)


if __name__ == "__main__":
    os.umask(0o022)
    main(Path(sys.argv[1]))
