"""Lists the source files of a wheel and keeps a copy of them in the cache.

Cargo detects changes by modification time. It would therefore recompile a fresh clone, and wrongly consider an older checkout up
to date. In the copy, a file's time changes exactly when its content does.
"""

import os
from collections.abc import Mapping
from pathlib import Path

_FILES = ("pyproject.toml", "Cargo.toml", "Cargo.lock", "README.md", "LICENSE", "tools/__init__.py")
_FOLDERS = ("tools/build_backend", "cython_ext", "pysrc", "rust")


def read(root: Path) -> dict[str, bytes]:
    """Returns the contents of the source files by relative path, without build output and editor backups."""
    paths = [root / name for name in _FILES]
    for folder in _FOLDERS:
        for directory, below, names in os.walk(root / folder):
            below[:] = [name for name in below if name not in ("__pycache__", "target") and not name.startswith(".")]
            paths += [Path(directory, name) for name in names if not name.startswith(".") and not name.endswith((".so", "~"))]
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in sorted(paths)}


def synchronize(files: Mapping[str, bytes], copy: Path) -> None:
    """Makes `copy` contain exactly these files, and rewrites only the files whose content differs."""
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
