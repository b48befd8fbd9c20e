"""Lists the source files of a wheel or of the Rust tests, and keeps a copy of them in the cache.

Cargo detects changes by modification time. It would therefore recompile a fresh clone, and wrongly consider an older checkout up
to date. In the copy, a file's time changes exactly when its content does.
"""

import os
from collections.abc import Mapping
from pathlib import Path

_FILES = ("pyproject.toml", "Cargo.toml", "Cargo.lock", "README.md", "LICENSE", "tools/__init__.py")
_FOLDERS = ("tools/build_backend", "cython_ext", "pysrc", "rust")
_TEST_FILES = ("clippy.toml", ".config/nextest.toml")
_TEST_FOLDERS = ("docs/internals", "tests/fault_suites", "tests/golden", "tests/mutants", "tests/support")
_OUTPUT = ("__pycache__", "target", "out")
_GENERATED = ("tests/mutants/.raft", "tests/mutants/Cargo.lock")
"""`tests/mutants/prepare.py` creates these in the copy, and checks by itself whether they are outdated."""


def read(root: Path, *, with_tests: bool = False) -> dict[str, bytes]:
    """Returns the contents of the source files by relative path, without build output and editor backups."""
    paths = [root / name for name in (*_FILES, *(_TEST_FILES if with_tests else ()))]
    for folder in (*_FOLDERS, *(_TEST_FOLDERS if with_tests else ())):
        for directory, below, names in os.walk(root / folder):
            below[:] = [name for name in below if name not in _OUTPUT and not name.startswith(".")]
            paths += [Path(directory, name) for name in names if not name.startswith(".") and not name.endswith((".so", "~"))]
    named = {path.relative_to(root).as_posix(): path for path in sorted(paths)}
    return {name: path.read_bytes() for name, path in named.items() if name not in _GENERATED}


def synchronize(files: Mapping[str, bytes], copy: Path) -> None:
    """Makes `copy` contain exactly these files, and rewrites only the files whose content differs."""
    for path in sorted(copy.rglob("*"), reverse=True):
        if path.is_dir():
            if not any(path.iterdir()):
                path.rmdir()
        elif (name := path.relative_to(copy).as_posix()) not in files and not name.startswith(_GENERATED):
            path.unlink()
    for name, content in files.items():
        path = copy / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
