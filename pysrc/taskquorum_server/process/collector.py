"""Keeps the pauses of Python's garbage collector short.

A full collection visits every object and stops all threads. With a large graph or a long queue, that takes hundreds of
milliseconds. After a slow collection, the surviving objects are therefore frozen, so that later collections skip them.

Frozen objects are still freed by reference counting, unless they are part of a cycle. To collect those cycles, all objects are
unfrozen when two consecutive checks find that the number of frozen objects has doubled. A single check could be misled by the
temporary objects of a large request.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Mapping
from typing import Final

SLOW_S: Final = 0.01
COUNT_INTERVAL_S: Final = 600.0
_OLDEST_GENERATION: Final = 2


class ShortPauses:
    """A `gc.callbacks` hook that freezes the surviving objects after a slow full collection."""

    def __init__(self) -> None:
        self._began_s = 0.0
        self._counted_at = time.monotonic()
        self._baseline_count = 0
        self._had_doubled = self._is_thawed = False

    def freeze_baseline(self) -> None:
        """Excludes all current objects from garbage collection, and records their number so that later growth can be detected."""
        gc.freeze()
        self._baseline_count = gc.get_freeze_count()
        self._had_doubled = self._is_thawed = False

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if info["generation"] != _OLDEST_GENERATION:
            return
        if phase == "start":
            self._began_s = time.thread_time()
            self._thaw_if_due()
        elif self._is_thawed:
            self.freeze_baseline()
        elif time.thread_time() - self._began_s >= SLOW_S:
            gc.freeze()

    def _thaw_if_due(self) -> None:
        if time.monotonic() - self._counted_at < COUNT_INTERVAL_S:
            return
        self._counted_at = time.monotonic()
        has_doubled = gc.get_freeze_count() >= 2 * self._baseline_count
        if has_doubled and self._had_doubled:
            self._is_thawed = True
            gc.unfreeze()
        self._had_doubled = has_doubled


_SHORT_PAUSES: Final = ShortPauses()


def start() -> None:
    """Enables the garbage collector. Call it after the node's modules have been loaded, so that it skips their objects."""
    _SHORT_PAUSES.freeze_baseline()
    if _SHORT_PAUSES not in gc.callbacks:
        gc.callbacks.append(_SHORT_PAUSES)
    gc.enable()
