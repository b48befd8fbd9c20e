"""Copies the system files that the current virtual environment needs into a folder.

    ENVIRONMENT/bin/python slim.py FOLDER

These are the interpreter and its standard library, all linked shared libraries, CA certificates, and a shell with a few commands.
The result is 45 MB, a third of a Debian image with Python, and has no package manager. The Dockerfile's first stage runs this
script.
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
# Parts of the standard library that are not needed at run time.
UNUSED = shutil.ignore_patterns(
    "test", "tests", "idlelib", "lib2to3", "pydoc_data", "ensurepip", "turtledemo", "config-*", "*-packages",
    "tkinter", "_tkinter.*",  # Python's slim images ship this module without the libtk that it needs.
)  # fmt: skip
USERS = "root:x:0:0:root:/root:/bin/bash\ntaskquorum:x:10001:10001::/data:/bin/bash\n"
GROUPS = "root:x:0:\ntaskquorum:x:10001:\n"


def import_all() -> None:
    """Imports all of our modules, so that Python caches bytecode for exactly the modules that they use."""
    for package in (taskquorum, taskquorum_server):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                # The module needs an extra that is not installed in the image.
                with contextlib.suppress(ImportError):
                    importlib.import_module(module.name)


def take(path: Path, root: Path, unused: Callable[[Any, list[str]], set[str]] | None = None) -> None:
    """Copies a file or folder to the same path below `root`, except for `unused` names. A symlink's target is copied too."""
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
    """Returns the shared libraries that these files depend on, directly or indirectly."""
    said = subprocess.run(["ldd", *map(str, files)], capture_output=True, text=True).stdout
    missing = re.findall(r"(\S+) => not found", said)
    if missing:
        raise SystemExit(f"slim.py: install these missing shared libraries in the base image: {', '.join(sorted(set(missing)))}")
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
    linked = [*programs, *environment.rglob("*.so*"), *(root / library.resolve().relative_to("/")).rglob("*.so")]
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
