"""What `taskquorum demo` is asked for."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class DemoOptions:
    folder: Path | None = None
    """None: the library of the Python that runs this."""
    files: int = 24
    report: Path = Path("report.html")
    data_dir: Path | None = None
    keep: bool = False
    json: bool = False
    faults: bool = True
    """Kill a leader and an agent on the way."""
