"""Free space of the node's disk: below a share, submits are refused while running work continues.

See invariants.md: full-disk-refuses-submits.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

FREE_SHARE_MIN: Final = 0.05
CHECK_S: Final = 1.0
"""Asking the file system costs a system call; the answer is good for so long."""


class Disk:
    """How full the file system under `path` is, at most `CHECK_S` ago."""

    def __init__(self, path: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._path = path
        self._clock = clock
        self._checked_at = float("-inf")
        self._free_share = 1.0

    def free_share(self) -> float:
        """The share that is free. Raises OSError when the data directory is gone."""
        now = self._clock()
        if now - self._checked_at >= CHECK_S:
            self._checked_at = now
            usage = shutil.disk_usage(self._path)
            self._free_share = usage.free / usage.total if usage.total else 1.0
        return self._free_share

    def full(self) -> bool:
        """Less than `FREE_SHARE_MIN` is free. Raises OSError when the data directory is gone."""
        return self.free_share() < FREE_SHARE_MIN
