"""What an agent has to report, by attempt. Pure bookkeeping: nothing here waits or sends.

Three things are reported of an attempt: that it has started, its progress while it runs, and how it ended. What always holds:

* At most one report of an attempt is in flight, so its items arrive in order.
* What was taken is kept, and sent again as it is, until it is settled: answered for, or no longer the agent's.
* A result is sent only while its attempt is HELD, and not before those of its predecessors, whose ends freed its slot.
* An item that was refused is settled by itself. When a server refuses a whole request, its attempts are sent one by one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from taskquorum.agent.journal import Journal, Report
from taskquorum.common.lease import Key, Lease, LeaseState

ITEMS_MAX = 500
"""Most attempts in one request."""
SEQUENCES_MAX = 1_000
"""Attempts that were given up and are remembered."""
BYTES_MAX = 4 << 20
"""Most bytes of results and reports in one request (one attempt's are always sent)."""


class Entry:
    """What one attempt has to report."""

    __slots__ = (
        "begun",
        "delivered",
        "in_flight",
        "journal",
        "key",
        "on_begun",
        "predecessors",
        "report",
        "result",
        "send_alone",
        "size",
    )

    def __init__(self, key: Key, journal: Journal, predecessors: tuple[Entry, ...] = ()) -> None:
        self.key = key
        self.journal = journal
        self.predecessors = predecessors
        """Attempts whose ends freed the slot for this one: their results go first."""
        self.begun = False
        """Its start is to be reported."""
        self.on_begun: Callable[[bool], None] | None = None
        """Called with whether the cluster accepted the start."""
        self.report: Report | None = None
        self.result: dict[str, Any] | None = None
        """As the API takes it; stays after it was settled, for attempts that it is a predecessor of."""
        self.size = 0
        self.delivered: Callable[[], None] | None = None
        self.in_flight = False
        self.send_alone = False


@dataclass(slots=True)
class Batch:
    """What goes in one request."""

    entries: list[Entry] = field(default_factory=list)
    begun: list[Entry] = field(default_factory=list)
    reports: list[tuple[Entry, Report]] = field(default_factory=list)
    results: list[Entry] = field(default_factory=list)
    bids: list[dict[str, Any]] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.entries or self.bids)


@dataclass(slots=True)
class Answers:
    """A server's answer for each item of a batch, in its order; None where the kind of request has none: all are accepted."""

    begun: Sequence[Mapping[str, Any]] | None = None
    reports: Sequence[Mapping[str, Any]] | None = None
    results: Sequence[Mapping[str, Any]] | None = None


class Outbox:
    """All attempts of one registration that are not settled."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._entries: dict[Key, Entry] = {}
        self._ready: dict[Entry, None] = {}
        """Those that may have something to send, oldest first."""
        self._ended: dict[str, Entry] = {}
        """Attempts whose results are not settled, by task."""
        self._sequences: dict[Key, int] = {}
        """Of attempts that were given up: one that is assigned again goes on counting."""

    def open(self, key: Key, journal: Journal, predecessors: tuple[Entry, ...] = ()) -> Entry:
        entry = self._entries[key] = Entry(key, journal, predecessors)
        journal.sequence = self._sequences.pop(key, 0)
        return entry

    def mark_ready(self, entry: Entry) -> None:
        """The attempt has something to send."""
        if not entry.in_flight and self._entries.get(entry.key) is entry:
            self._ready[entry] = None

    def end(self, entry: Entry, wire: dict[str, Any], size: int) -> None:
        """The attempt has ended; `wire` is its result as the API takes it."""
        entry.result, entry.size = wire, size
        self._ended[entry.key[0]] = entry
        self.mark_ready(entry)

    @property
    def unsettled(self) -> int:
        """Ended attempts whose results no server has answered for."""
        return len(self._ended)

    def entry(self, key: Key) -> Entry | None:
        return self._entries.get(key)

    def ended(self) -> list[Key]:
        return [entry.key for entry in self._ended.values()]

    @property
    def is_ready(self) -> bool:
        return bool(self._ready)

    def ended_among(self, task_ids: Sequence[str]) -> tuple[Entry, ...]:
        """Attempts at these tasks that have ended and are not settled."""
        return tuple(self._ended[task_id] for task_id in task_ids if task_id in self._ended)

    def drop(self, entry: Entry) -> None:
        """Nothing more is sent of the attempt: it is settled, or no longer the agent's."""
        if self._entries.get(entry.key) is entry:
            del self._entries[entry.key]
        if self._ended.get(entry.key[0]) is entry:
            del self._ended[entry.key[0]]
        self._ready.pop(entry, None)
        if entry.report is not None:
            entry.report.drop()
        entry.journal.close()
        if entry.result is None and entry.journal.sequence:
            if len(self._sequences) >= SEQUENCES_MAX:
                self._sequences.pop(next(iter(self._sequences)))
            self._sequences[entry.key] = entry.journal.sequence

    def clear(self) -> None:
        """The registration has ended."""
        for entry in list(self._entries.values()):
            self.drop(entry)
        self._sequences.clear()

    def flush(self, entry: Entry) -> Future[None] | None:
        """Ends once the cluster has all that the attempt has reported so far; None when it has."""
        self.mark_ready(entry)
        if (flushed := entry.journal.flush()) is not None:
            return flushed
        return None if entry.report is None else entry.report.follow()

    def take(self, now: float) -> tuple[Batch, list[Entry]]:
        """What may be sent now, and attempts that turned out to be lost."""
        batch, lost, size = Batch(), [], 0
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
                entry.report = entry.journal.take()
            size += entry.size + (entry.report.size if entry.report is not None else 0)
            if batch.entries and size > BYTES_MAX:
                break
            del self._ready[entry]
            if not (entry.begun or entry.report is not None or entry.result is not None):
                continue
            self._add(batch, entry)
            if entry.send_alone or len(batch.entries) >= ITEMS_MAX:
                break
        return batch, lost

    def _is_blocked(self, entry: Entry, batch: Batch) -> bool:
        """Whether a predecessor's result is neither settled nor in the same request, before it."""
        entry.predecessors = tuple(other for other in entry.predecessors if self._entries.get(other.key) is other)
        return any(other not in batch.results for other in entry.predecessors)

    def _add(self, batch: Batch, entry: Entry) -> None:
        entry.in_flight = True
        batch.entries.append(entry)
        if entry.begun and entry.result is None:
            batch.begun.append(entry)
        if entry.report is not None:
            batch.reports.append((entry, entry.report))
        if entry.result is not None and not entry.journal.is_open:  # Else the last report goes first.
            batch.results.append(entry)

    def requeue(self, batch: Batch, *, separately: bool = False) -> None:
        """Sends the batch again: no server answered, or one refused all of it, and each attempt is to go `separately`."""
        before = self._ready
        self._ready = {}
        for entry in batch.entries:
            entry.in_flight = False
            entry.send_alone = separately or entry.send_alone
            self.mark_ready(entry)
        self._ready |= before

    def complete(self, batch: Batch) -> None:
        """All items of the batch are settled or to be retried: what came up meanwhile may be sent."""
        for entry in batch.entries:
            entry.in_flight = entry.send_alone = False
            if entry.begun or entry.report is not None or entry.result is not None or entry.journal.is_open:
                self.mark_ready(entry)
