"""The options of `taskquorum demo`."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class DemoOptions:
    folder: Path | None = None
    """The folder of input files. None selects Python's standard library."""
    files: int = 24
    report: Path | None = None
    """The file to create or replace. None selects a free name in the current directory."""
    data_dir: Path | None = None
    keep: bool = False
    json: bool = False
    faults: bool = True
    """Whether to kill the leader and an agent while the job is running."""
