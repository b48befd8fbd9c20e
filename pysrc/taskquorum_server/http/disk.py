"""Tracks the node's free disk space. When it is low, submits are rejected while running tasks continue.

See invariants.md: full-disk-refuses-submits.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from taskquorum.errors import StorageFullError

FREE_SHARE_MIN: Final = 0.05
CHECK_S: Final = 1.0
"""How long the free space is cached, to avoid a system call per request."""


def total_bytes_at(path: Path) -> int:
    """Returns the size of the file system that holds `path`, or that will hold it once it is created."""
    existing = next(one for one in (path.absolute(), *path.absolute().parents) if os.path.exists(one))
    return shutil.disk_usage(existing).total


class Disk:
    """Reports the free space of the file system that holds `path`. The value is at most `CHECK_S` old."""

    def __init__(self, path: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self.total_bytes = 0
        """The size of the file system at the last check."""
        self._path = path
        self._clock = clock
        self._checked_at = float("-inf")
        self._free_share = 1.0

    def free_share(self) -> float:
        """Returns the free fraction of the disk. Raises OSError if the data directory no longer exists."""
        now = self._clock()
        if now - self._checked_at >= CHECK_S:
            self._checked_at = now
            usage = shutil.disk_usage(self._path)
            self.total_bytes = usage.total
            self._free_share = usage.free / usage.total if usage.total else 1.0
        return self._free_share

    def full(self) -> bool:
        """Returns whether less than `FREE_SHARE_MIN` of the disk is free.

        Raises OSError if the data directory no longer exists.
        """
        return self.free_share() < FREE_SHARE_MIN

    def check(self) -> None:
        """Raises StorageFullError if the disk is too full to accept submits."""
        if self.full():
            raise StorageFullError(
                "less than 5 % of this node's disk is free, so it rejects submits. Use another node, or retry after space has "
                "been freed",
                retry_after_s=30,
            )
