"""Selects the files that the demo processes. The selection is deterministic."""

from __future__ import annotations

import hashlib
import os
import sysconfig
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from taskquorum.errors import TaskquorumError

SUFFIXES = frozenset(
    {".py", ".txt", ".md", ".rst", ".c", ".h", ".cpp", ".hpp", ".rs", ".go", ".js", ".ts", ".java", ".toml", ".cfg"}
)
FILE_BYTES_MIN, FILE_BYTES_MAX = 512, 256 << 10
"""Files outside this range are skipped. Smaller ones have too little text, and larger ones are mostly tables."""
CORPUS_BYTES_MAX = 64 << 20
"""Maximum total size of the selected files."""
LOOKED_AT_MAX = 100_000
"""Maximum number of files to scan in the folder. The selection is made from those."""
FILES_MIN = 2
SKIPPED_FOLDERS = frozenset({"site-packages", "dist-packages", "__pycache__", "node_modules", "target"})


class NoCorpus(TaskquorumError):
    """Raised when the folder has too few suitable files for the demo."""


@dataclass(frozen=True, slots=True)
class SourceFile:
    """An input file. Agents read it from `path`, and verify it against `sha256`."""

    name: str
    path: str
    bytes: int
    sha256: str


def default_folder() -> Path:
    """Returns the folder of the running Python's standard library."""
    return Path(sysconfig.get_paths()["stdlib"])


def choose(folder: Path, count: int) -> list[SourceFile]:
    """Selects up to `count` files, evenly spaced in the folder's files sorted by name."""
    candidates = sorted(_candidates(folder))
    step = max(1.0, len(candidates) / count)
    chosen = []
    total = 0
    for position in range(min(count, len(candidates))):
        name, path = candidates[int(position * step)]
        raw = path.read_bytes()
        total += len(raw)
        if total > CORPUS_BYTES_MAX:
            break
        chosen.append(SourceFile(name, str(path), len(raw), hashlib.sha256(raw).hexdigest()))
    if len(chosen) < FILES_MIN:
        raise NoCorpus(
            f"{folder} has fewer than {FILES_MIN} text or source files of {FILE_BYTES_MIN} to {FILE_BYTES_MAX} bytes. "
            "Choose another folder, or leave it out"
        )
    return chosen


def _candidates(folder: Path) -> Iterator[tuple[str, Path]]:
    looked_at = 0
    for parent, folders, names in os.walk(folder):
        folders[:] = sorted(name for name in folders if name not in SKIPPED_FOLDERS and not name.startswith("."))
        for name in sorted(names):
            looked_at += 1
            if looked_at > LOOKED_AT_MAX:
                return
            path = Path(parent, name)
            if path.suffix.lower() in SUFFIXES and path.is_file() and FILE_BYTES_MIN <= path.stat().st_size <= FILE_BYTES_MAX:
                yield path.relative_to(folder).as_posix(), path.resolve()
