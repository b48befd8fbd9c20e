"""The files that a wheel is made of, and their copy in the cache.

cargo judges a file by its time, so it would compile a new clone again, and take an older checkout for what it has compiled. In
the copy a file is new exactly when its content is.
"""

import os
from collections.abc import Mapping
from pathlib import Path

_FILES = ("pyproject.toml", "Cargo.toml", "Cargo.lock", "README.md", "LICENSE")
_FOLDERS = ("build_backend", "cython_ext", "pysrc", "rust")


def read(root: Path) -> dict[str, bytes]:
    """Contents by relative path, without what builds and editors leave."""
    paths = [root / name for name in _FILES]
    for folder in _FOLDERS:
        for directory, below, names in os.walk(root / folder):
            below[:] = [name for name in below if name not in ("__pycache__", "target") and not name.startswith(".")]
            paths += [Path(directory, name) for name in names if not name.startswith(".") and not name.endswith((".so", "~"))]
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in sorted(paths)}


def synchronize(files: Mapping[str, bytes], copy: Path) -> None:
    """Makes `copy` hold these files and no others, and writes only those that differ."""
    for path in sorted(copy.rglob("*"), reverse=True):
        if path.is_dir():
            if not any(path.iterdir()):
                path.rmdir()
        elif path.relative_to(copy).as_posix() not in files:
            path.unlink()
    for name, content in files.items():
        path = copy / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
