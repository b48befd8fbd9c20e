"""Tracks what an agent still has to report for each attempt. This module does no I/O.

An attempt reports its start, its progress while it runs, and its outcome.

Invariants:

* At most one request per attempt is in flight, so its items arrive in order. Only a result need not wait for the report of
  the start, which it implies.
* An item is kept and resent unchanged until it is settled. It is settled when a server has responded to it or the agent no longer
  holds the attempt.
* A result is sent only while its attempt is HELD, and never before the results of its predecessors (the attempts that freed its
  slot).
* A rejected item does not affect other items. If a server rejects a whole request, its attempts are resent one at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from taskquorum.agent.attempt.progress import Progress, Report
from taskquorum.common.lease import Key, Lease, LeaseState
from taskquorum.common.protocol import DEFAULT_TENANT

ITEMS_MAX = 500
"""Maximum number of attempts in one request."""
SEQUENCES_MAX = 1_000
"""Maximum number of abandoned attempts whose report sequence numbers are remembered."""
BYTES_MAX = 4 << 20
"""Maximum size of the results and reports in one request. A single attempt's items are sent even if they are larger."""
PROXY_BYTES_MIN = 32 << 10
"""The smallest value to which `BYTES_MAX` is reduced when a proxy rejects large requests."""


class OutboxItem:
    """The items that one attempt still has to report."""

    __slots__ = (
        "begun",
        "delivered",
        "in_flight",
        "key",
        "predecessors",
        "progress",
        "report",
        "result",
        "send_alone",
        "size",
        "start_waiters",
        "tenant",
    )

    def __init__(self, key: Key, progress: Progress, predecessors: tuple[OutboxItem, ...] = ()) -> None:
        self.key = key
        self.tenant = DEFAULT_TENANT
        self.progress = progress
        self.predecessors = predecessors
        """The attempts that freed the slot for this one. Their results must be sent first."""
        self.begun = False
        """True if the attempt's start still has to be reported."""
        self.start_waiters: tuple[asyncio.Future[None], ...] | None = ()
        """The futures that wait for the cluster to accept or reject the attempt's start, or None once it has done so."""
        self.report: Report | None = None
        self.result: dict[str, Any] | None = None
        """The attempt's result or failure, in the API's format.

        It is kept after the server has acknowledged it, because later attempts in the same slot may still refer to this entry.
        """
        self.size = 0
        self.delivered: Callable[[], None] | None = None
        self.in_flight: Batch | None = None
        """The request that the attempt's next items must wait for."""
        self.send_alone = False

    def follow_start(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[None] | None:
        """Returns a future that completes when the cluster accepts or rejects the attempt's start, or None if it already has."""
        if self.start_waiters is None:
            return None
        self.start_waiters += (waiter := loop.create_future(),)
        return waiter

    def settle_start(self) -> None:
        waiters, self.start_waiters, self.begun = self.start_waiters, None, False
        for waiter in waiters or ():
            if not waiter.done():
                waiter.set_result(None)


@dataclass(slots=True)
class Batch:
    """The items that are sent in one request."""

    entries: list[OutboxItem] = field(default_factory=list)
    begun: list[OutboxItem] = field(default_factory=list)
    reports: list[tuple[OutboxItem, Report]] = field(default_factory=list)
    results: list[OutboxItem] = field(default_factory=list)
    bids: list[dict[str, Any]] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.entries or self.bids)

    def waiting(self) -> list[OutboxItem]:
        """Returns the attempts whose next items wait for this request."""
        return [entry for entry in self.entries if entry.in_flight is self]


@dataclass(slots=True)
class Answers:
    """A server's response to each item of a batch, in the batch's order.

    A field is None if this kind of request has no per-item responses, which means that all items were accepted.
    """

    begun: Sequence[Mapping[str, Any]] | None = None
    reports: Sequence[Mapping[str, Any]] | None = None
    results: Sequence[Mapping[str, Any]] | None = None


class Outbox:
    """The attempts of one registration that are still running or whose results have not been acknowledged."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._bytes_max = BYTES_MAX
        self._entries: dict[Key, OutboxItem] = {}
        self._ready: dict[OutboxItem, None] = {}
        """The entries that may have something to send, oldest first."""
        self._ended: dict[str, OutboxItem] = {}
        """Finished attempts whose results have not been acknowledged, by task id."""
        self._sequences: dict[Key, int] = {}
        """The last report sequence number of each abandoned attempt, so that numbering continues if it is assigned again."""

    def open(self, key: Key, progress: Progress, predecessors: tuple[OutboxItem, ...] = ()) -> OutboxItem:
        entry = self._entries[key] = OutboxItem(key, progress, predecessors)
        progress.sequence = self._sequences.pop(key, 0)
        return entry

    def mark_ready(self, entry: OutboxItem) -> None:
        """Marks the attempt as having something to send."""
        if entry.in_flight is None and self._entries.get(entry.key) is entry:
            self._ready[entry] = None

    def end(self, entry: OutboxItem, wire: dict[str, Any], size: int) -> None:
        """Queues the outcome of a finished attempt. `wire` is the outcome in the API's format."""
        entry.result = wire
        entry.size = size
        self._ended[entry.key[0]] = entry
        is_only_start_in_flight = entry.begun and entry.report is None and not entry.progress.is_open
        if is_only_start_in_flight:
            entry.in_flight = None
        self.mark_ready(entry)

    @property
    def unsettled(self) -> int:
        """Number of finished attempts whose results no server has acknowledged yet."""
        return len(self._ended)

    def entry(self, key: Key) -> OutboxItem | None:
        return self._entries.get(key)

    def ended(self) -> list[Key]:
        return [entry.key for entry in self._ended.values()]

    @property
    def is_ready(self) -> bool:
        return bool(self._ready)

    def ended_among(self, task_ids: Sequence[str]) -> tuple[OutboxItem, ...]:
        """Returns the finished attempts of these tasks whose results have not been acknowledged."""
        return tuple(self._ended[task_id] for task_id in task_ids if task_id in self._ended)

    def drop(self, entry: OutboxItem) -> None:
        """Removes an attempt whose result was acknowledged or that the agent no longer holds. Nothing more is sent for it."""
        if self._entries.get(entry.key) is entry:
            del self._entries[entry.key]
        if self._ended.get(entry.key[0]) is entry:
            del self._ended[entry.key[0]]
        self._ready.pop(entry, None)
        if entry.report is not None:
            entry.report.drop()
        if entry.start_waiters:
            entry.settle_start()
        entry.progress.close()
        if entry.result is None and entry.progress.sequence:
            if len(self._sequences) >= SEQUENCES_MAX:
                self._sequences.pop(next(iter(self._sequences)))
            self._sequences[entry.key] = entry.progress.sequence

    def clear(self) -> None:
        """Removes all attempts. Called when the registration has ended."""
        for entry in list(self._entries.values()):
            self.drop(entry)
        self._sequences.clear()

    def flush(self, entry: OutboxItem) -> Future[None] | None:
        """Returns a future that completes when the cluster has everything the attempt has reported, or None if it already has."""
        self.mark_ready(entry)
        if (flushed := entry.progress.flush()) is not None:
            return flushed
        return None if entry.report is None else entry.report.follow()

    def take(self, now: float) -> tuple[Batch, list[OutboxItem]]:
        """Returns the batch that can be sent now, and the attempts that were found to be lost."""
        batch = Batch()
        lost = []
        size = 0
        for entry in list(self._ready):
            if not self._lease.is_held(entry.key, now):
                if self._lease.state(entry.key, now) is LeaseState.LOST:
                    self.drop(entry)
                    lost.append(entry)
                continue
            if entry.predecessors and self._is_blocked(entry, batch):
                continue
            if entry.send_alone and batch.entries:
                break
            if entry.report is None:
                entry.report = entry.progress.take()
            size += entry.size + (entry.report.size if entry.report is not None else 0)
            if batch.entries and size > self._bytes_max:
                break
            del self._ready[entry]
            if not (entry.begun or entry.report is not None or entry.result is not None):
                continue
            self._add(batch, entry)
            if entry.send_alone or len(batch.entries) >= ITEMS_MAX:
                break
        return batch, lost

    def _is_blocked(self, entry: OutboxItem, batch: Batch) -> bool:
        """Returns whether the attempt's items must wait, because the result of an earlier attempt in its slot has to be sent
        first.
        """
        entry.predecessors = tuple(other for other in entry.predecessors if self._entries.get(other.key) is other)
        return any(other not in batch.results for other in entry.predecessors)

    def _add(self, batch: Batch, entry: OutboxItem) -> None:
        entry.in_flight = batch
        batch.entries.append(entry)
        if entry.begun and entry.result is None:
            batch.begun.append(entry)
        if entry.report is not None:
            batch.reports.append((entry, entry.report))
        # Hold the result back if the attempt has further progress or log lines to report, because they must arrive first.
        if entry.result is not None and not entry.progress.is_open:
            batch.results.append(entry)

    def requeue(self, batch: Batch, *, separately: bool = False) -> None:
        """Queues a batch again after no server responded or a server rejected all of it.

        If `separately` is true, each attempt is resent in its own request.
        """
        before = self._ready
        self._ready = {}
        for entry in batch.waiting():
            entry.in_flight = None
            entry.send_alone = separately or entry.send_alone
            self.mark_ready(entry)
        self._ready |= before

    def reduce_batches(self) -> bool:
        """Halves the size limit of later batches after a proxy has rejected one. Returns False if the limit is already at its
        minimum.
        """
        before, self._bytes_max = self._bytes_max, max(PROXY_BYTES_MIN, self._bytes_max // 2)
        return self._bytes_max < before

    def complete(self, batch: Batch) -> None:
        """Marks a batch as no longer in flight, so that retried items and items added in the meantime can be sent."""
        for entry in batch.waiting():
            entry.in_flight = None
            entry.send_alone = False
            if entry.begun or entry.report is not None or entry.result is not None or entry.progress.is_open:
                self.mark_ready(entry)
