"""Measures assignment latency, from when an assignment becomes possible until it is committed.

An assignment is possible once the task is ready and a suitable agent has a free slot. The policy always places every task it can,
so the slots that it uses now must have become free since it was last idle. Time spent electing a leader is not counted, because
the clock restarts with the new leader's first batch. A direct assignment by the state machine takes as long as its
log entry takes to be committed and applied.
"""

from __future__ import annotations

import time
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling.columns import OP_TAKEN
from taskquorum_server.scheduling.feed import Batch, column

BOUNDS_US: Final = (
    200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 2_000_000, 5_000_000, 60_000_000,
)  # fmt: skip
_BOUNDS_US: Final = np.array(BOUNDS_US)
IMMEDIATE_US: Final = 1_000
"""If the scheduler's wait for changes returns within this time, the changes were already pending. Latency is then measured from
the previous batch, because they may have arrived at any time since.
"""


def _now_us() -> int:
    return time.monotonic_ns() // 1000


class PlacementLatency:
    """Histogram of assignment latency. Only the policy thread updates it, but any thread may call `counters`."""

    def __init__(self) -> None:
        self._possible: dict[int, int] = {}
        """Time (monotonic µs) at which each unconfirmed assignment became possible. The key is the lower 64 bits of the task id.
        """
        self._possible_at = self._batch_at = self._waiting_at = _now_us()
        self._idle = True
        self._counts = np.zeros(len(BOUNDS_US) + 1, np.int64)
        self._sum_us = self._max_us = self._refused = 0

    def on_wait(self) -> None:
        """Records that the policy has started to wait for a batch."""
        self._waiting_at = _now_us()

    def on_batch(self, batch: Batch | None) -> None:
        """Records that the scheduler's wait for changes has ended. `batch` is None if the wait timed out."""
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
            self._record(column(batch, "direct_us").tolist())
        if self._possible and len(batch):
            self._record_answers(column(batch, "op"), column(batch, "task")[1::2], now)

    def _record_answers(self, op: NDArray[np.uint8], ids: NDArray[np.uint64], now: int) -> None:
        """Records the latency of the assignments that a batch confirms, and counts the ones that it rejects.

        OP_TAKEN confirms an assignment. Any other change to its task means that it was rejected.
        """
        possible = self._possible
        durations_us = [now - since for task in ids[op == OP_TAKEN].tolist() if (since := possible.pop(task, None)) is not None]
        self._record(durations_us)
        if possible:
            for task in possible.keys() & ids[op != OP_TAKEN].tolist():
                del possible[task]
                self._refused += 1

    def _record(self, durations_us: list[int]) -> None:
        if durations_us:
            self._counts += np.bincount(_BOUNDS_US.searchsorted(durations_us), minlength=self._counts.size)
            self._sum_us += sum(durations_us)
            self._max_us = max(self._max_us, *durations_us)

    def on_proposed(self, task_ids: bytes, ready_us: NDArray[np.int64], cluster_us: int) -> None:
        """Records assignments proposed at cluster time `cluster_us`, for tasks that became ready at `ready_us`."""
        ahead = cluster_us - _now_us()
        since = np.maximum(ready_us - ahead, self._possible_at).tolist()
        for task, at in zip(np.frombuffer(task_ids, np.uint64)[1::2].tolist(), since, strict=True):
            # If an assignment expired and is proposed again, keep the time at which it first became possible.
            self._possible.setdefault(task, at)

    def on_idle(self) -> None:
        """Records that none of the waiting tasks can be placed."""
        self._idle = True

    def counters(self) -> dict[str, Any]:
        """Returns the latency metrics, keyed by metric name."""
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
