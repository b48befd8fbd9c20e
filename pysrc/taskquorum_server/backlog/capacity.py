"""Works out the largest backlog for which this node has memory.

Every node keeps all unfinished tasks in memory, and the state machine estimates their size. A node's *capacity* is that estimate
plus the memory that the process has left. The estimate may be inexact, because the capacity follows the measured memory as the
backlog grows. Nodes exchange their capacities. Those change slowly, so an old report still shows whether today's backlog fits.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final

from taskquorum_server import _native
from taskquorum_server.backlog.reading import CRITICAL_SHARE, Reading
from taskquorum_server.node.node import Node
from taskquorum_server.process import memory

CHECK_S: Final = 1.0
MEASURED_S: Final = 0.05
"""How long a measurement is used, to avoid system calls for each request."""
RELEASE_S: Final = 5.0
"""Minimum time between two requests to the allocators to give back their free memory."""
TIGHT_BYTES: Final = 384 << 20
"""While less than this is left of the limit, the allocators keep no free memory."""
HEADROOM_SHARE: Final = 0.25
HEADROOM_BYTES: Final = 64 << 20
"""The backlog leaves this much of the limit and `HEADROOM_SHARE` free, for the reserve, caches, large requests and elections."""
SCHEDULER_TASK_BYTES: Final = 500
"""Memory for each task that a node needs in addition when it becomes the leader."""
REUSED_SHARE: Final = 0.75
"""The process keeps much of the memory of finished tasks. This share of the largest backlog is assumed to fit into it again."""
LEAST_SHARE: Final = 0.02
"""A backlog of this share of the limit always fits. Refusing it could not help, because something else uses the memory."""


class Capacity:
    """Measures this node's capacity, and reports it to the other nodes. Use it on the event loop."""

    def __init__(self, node: Node, limit: memory.Limit, clock: Callable[[], float], run_in_thread: Callable[..., object]) -> None:
        self.used_bytes: Callable[[], int] = memory.used_bytes
        self._node = node
        self._limit = limit
        self._limit_bytes = limit.read()
        self._clock = clock
        self._run_in_thread = run_in_thread
        self._reading = Reading(limit=self._limit_bytes, own_capacity=self._limit_bytes, capacity=self._limit_bytes)
        self._measured_at = float("-inf")
        self._released_at = float("-inf")
        self._is_tight = False
        self._largest_backlog = 0
        self._overhead_at_largest = 0
        """The memory that the process needed in addition to its largest backlog."""

    def read(self) -> Reading:
        """Returns a measurement that is at most `MEASURED_S` old."""
        now = self._clock()
        if now - self._measured_at >= MEASURED_S:
            self._measured_at = now
            # A process that has run out of file descriptors cannot read its memory, and keeps the last measurement.
            with contextlib.suppress(OSError):
                self._reading = self._measure()
        return self._reading

    def check(self) -> None:
        """Updates the limit, reports the capacity to the other nodes, and frees scarce memory. Call it every `CHECK_S`."""
        self._limit_bytes = self._limit.read()
        reading = self.read()
        self._node.native.report_capacity(reading.own_capacity)
        is_tight = self._limit_bytes - reading.used < TIGHT_BYTES
        if is_tight != self._is_tight:
            self._is_tight = is_tight
            _native.free_memory_at_once(is_tight)
        is_scarce = reading.used > self._limit_bytes // 2
        if is_scarce and self._clock() - self._released_at >= RELEASE_S:
            self._released_at = self._clock()
            self._run_in_thread(self._node.native.release_free_memory)

    def _measure(self) -> Reading:
        tasks, backlog, others_capacity = self._node.native.backlog()
        used = self.used_bytes()
        needed = used if self._node.is_leader else used + SCHEDULER_TASK_BYTES * tasks
        allowed = round(self._limit_bytes * (1 - HEADROOM_SHARE)) - HEADROOM_BYTES
        measured = backlog + allowed - needed
        if backlog >= self._largest_backlog:
            self._largest_backlog = backlog
            self._overhead_at_largest = needed - backlog
        largest_that_fits = min(self._largest_backlog, allowed - self._overhead_at_largest)
        reused = round(REUSED_SHARE * largest_that_fits) if used < CRITICAL_SHARE * self._limit_bytes else 0
        least = round(LEAST_SHARE * self._limit_bytes)
        own = max(measured, reused, least)
        lowest = min(own, others_capacity or own)
        return Reading(used, self._limit_bytes, backlog, own, lowest, min(least, lowest))
