"""Latency of assignments, from when they are possible until they are committed: only the policy knows both ends.

A task can be assigned once it is ready and a fitting agent has a free slot. The policy places all that it can, so the slots for
its current decisions became free with the batches since it was last idle. A change of leader is not counted: what waited for it
is possible from the new leader's first batch on. Direct assignments by the log have no latency: one command makes them possible
and does them.
"""

from __future__ import annotations

import time
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling.columns import DIRECT, OP_TAKEN
from taskquorum_server.scheduling.feed import Batch, column

BOUNDS_US: Final = (
    200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 2_000_000, 5_000_000, 60_000_000,
)  # fmt: skip
IMMEDIATE_US: Final = 1_000
"""A wait that ended so soon found a batch there, which may have arrived at any time since the previous one."""


def _now_us() -> int:
    return time.monotonic_ns() // 1000


class PlacementLatency:
    """Written by the policy thread alone; `counters` is for any thread."""

    def __init__(self) -> None:
        self._possible: dict[int, int] = {}
        """Decided and not yet answered: the id's lower half → since when (monotonic µs) it was possible."""
        self._possible_at = self._batch_at = self._waiting_at = _now_us()
        self._idle = True
        self._counts = np.zeros(len(BOUNDS_US) + 1, np.int64)
        self._sum_us = self._max_us = self._refused = 0

    def on_wait(self) -> None:
        """The policy waits for a batch from now on."""
        self._waiting_at = _now_us()

    def on_batch(self, batch: Batch | None) -> None:
        """The wait is over: with a batch, or because a task can start by time alone."""
        now = _now_us()
        if self._idle:
            self._possible_at = self._batch_at if batch is not None and now - self._waiting_at < IMMEDIATE_US else now
        self._idle = False
        self._batch_at = now
        if batch is None:
            return
        if batch.reset or not batch.leader:
            self._possible.clear()
            self._possible_at = now
        else:
            self._counts[0] += np.count_nonzero(column(batch, "flags") & DIRECT)
        if self._possible and len(batch):
            self._record_answers(column(batch, "op"), column(batch, "task")[1::2], now)

    def _record_answers(self, op: NDArray[np.uint8], ids: NDArray[np.uint64], now: int) -> None:
        """Any delta of a task ends its decision: it was confirmed, or refused."""
        possible = self._possible
        durations_us = [now - since for task in ids[op == OP_TAKEN].tolist() if (since := possible.pop(task, None)) is not None]
        if durations_us:
            np.add.at(self._counts, np.searchsorted(BOUNDS_US, durations_us), 1)
            self._sum_us += sum(durations_us)
            self._max_us = max(self._max_us, *durations_us)
        if possible:
            self._refused += sum(possible.pop(task, None) is not None for task in ids.tolist())

    def on_proposed(self, task_ids: bytes, ready_us: NDArray[np.int64], cluster_us: int) -> None:
        """Assignments are proposed at cluster time `cluster_us`, of tasks that have been ready since `ready_us`."""
        ahead = cluster_us - _now_us()
        since = np.maximum(ready_us - ahead, self._possible_at).tolist()
        for task, at in zip(np.frombuffer(task_ids, np.uint64)[1::2].tolist(), since, strict=True):
            # One that was never answered is decided again: it has been possible since the first time.
            self._possible.setdefault(task, at)

    def on_idle(self) -> None:
        """Nothing that waits can be placed."""
        self._idle = True

    def counters(self) -> dict[str, Any]:
        """By the names of the metrics."""
        counts = self._counts.cumsum().tolist()
        oldest = min(list(self._possible.values()), default=None)
        return {
            "placement_us": {
                "count": counts[-1],
                "sum": self._sum_us,
                "max": self._max_us,
                "buckets": list(zip((*BOUNDS_US, None), counts, strict=True)),
            },
            "placements_refused": self._refused,
            "placement_oldest_seconds": 0.0 if oldest is None else (_now_us() - oldest) / 1e6,
        }
