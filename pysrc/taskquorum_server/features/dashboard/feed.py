"""Data of the live page: a sample of the node twice a second, rendered once for all open pages.

What always holds:

* No samples are taken while no page is open, but for LINGER_S after the last one has closed.
* Sampling takes at most 1 % of the loop's time: a node with very many agents is sampled less often.
* A slow page gets the newest sample, never a backlog, with the note that anything may have changed.
* Changes are reported by kind and, up to a bound, by task, never one message a change.
"""

from __future__ import annotations

import time
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.protocol import END_STATUSES
from taskquorum_server.node.node import Node

TICK_S: Final = 0.5
LOOP_SHARE: Final = 0.01
HISTORY_TICKS: Final = 600
LINGER_S: Final = 300.0
"""Sampling continues so long without a page: one that is reopened has its history."""
WINDOW_TICKS: Final = 6
"""Rates and percentiles are those of so many turns together: one alone has too few values."""
REVISIONS_READ_MAX: Final = 64
BYTES_READ_MAX: Final = 256 << 10
"""With more changes in one tick the page is told only that anything may have changed, and reloads what it shows."""
TASKS_LISTED_MAX: Final = 200

TIMES: Final = {"assignment": "assignment_us", "propagation": "propagation_us", "fsync": "fsync_us"}
"""Histograms of the node whose p50 and p99 are shown; followers have them too."""
COLUMNS: Final = (
    "at_ms", "submitted_per_s", "ended_per_s", "waiting", "running", "slots",
    *(f"{name}_p{share}_us" for name in TIMES for share in (50, 99)),
)  # fmt: skip

Buckets = Sequence[tuple[int | None, int]]


class _Object(Struct):
    parent_task_id: str | None = None


class _Event(Struct):
    kind: str
    id: str = ""
    object: _Object = msgspec.field(default_factory=_Object)


class _Status(Struct):
    """What is counted of a node's status."""

    tasks: dict[str, int] = {}
    tasks_submitted: int = 0
    tasks_forgotten: int = 0


class _Sample(NamedTuple):
    """What the node reported at one time (monotonic seconds)."""

    at: float
    submitted: int
    ended: int
    times: dict[str, Buckets]


_events: Final = msgspec.json.Decoder(list[_Event]).decode
_status: Final = msgspec.json.Decoder(_Status).decode
_counters: Final = msgspec.json.Decoder(dict[str, Any]).decode


class DashboardFeed:
    """Belongs to the loop's thread. `tick` counts the samples; a page keeps the number of the last one that it got."""

    def __init__(self, node: Node, loop: AbstractEventLoop, status: Callable[[], bytes]) -> None:
        """`status` is what `/cluster/status` shows."""
        self.tick = 0
        self._node = node
        self._loop = loop
        self._status = status
        self._pages: list[Callable[[int], None]] = []
        self._idle_since = 0.0
        self._cancel: Callable[[], None] | None = None
        self._samples: deque[_Sample] = deque(maxlen=WINDOW_TICKS + 1)
        self._rows: deque[list[float | None]] = deque(maxlen=HISTORY_TICKS)
        self._revision = 0
        self._shown = b"{}"
        self._changed: dict[str, Any] | None = None
        self._messages: dict[int, bytes] = {}
        """Of the last sample, by the previous tick of the page: most pages have the same."""

    def follow(self, page: Callable[[int], None]) -> Callable[[], None]:
        """Calls `page` after every sample until the returned function is called."""
        self._pages.append(page)
        if self._cancel is None:
            self._samples.clear()
            self._tick()

        def unfollow() -> None:
            if page in self._pages:
                self._pages.remove(page)
                self._idle_since = self._loop.time()

        return unfollow

    def stop(self) -> None:
        """Stops sampling."""
        if self._cancel is not None:
            self._cancel()
            self._cancel = None

    def message_since(self, tick: int) -> bytes | None:
        """The message for a page that got `tick` last (0: nothing yet); None when there is nothing new."""
        if tick == self.tick:
            return None
        message = self._messages.get(tick)
        if message is None:
            message = self._messages[tick] = self._message(tick)
        return message

    def _message(self, tick: int) -> bytes:
        shown: dict[str, Any] = {"status": Raw(self._shown)}
        if tick == 0:
            shown |= {"node_id": self._node.node_id, "columns": COLUMNS, "rows": list(self._rows)}
        else:
            shown["rows"] = list(self._rows)[tick - self.tick :]
            shown["changed"] = self._changed if tick == self.tick - 1 else None
        return b"event: %b\ndata: %b\n\n" % (b"tick" if tick else b"hello", msgspec.json.encode(shown))

    def _tick(self) -> None:
        started_s = self._loop.time()
        if not self._pages and started_s - self._idle_since > LINGER_S:
            self._cancel = None
            return
        try:
            self._take_sample(started_s)
            for page in tuple(self._pages):
                page(self.tick)
        finally:
            took_s = self._loop.time() - started_s
            self._cancel = self._loop.call_later(max(TICK_S, took_s / LOOP_SHARE), self._tick).cancel

    def _take_sample(self, now: float) -> None:
        native = self._node.native
        self._shown = self._status()
        status, counters = _status(self._shown), _counters(native.counters())
        ended = sum(status.tasks.get(name, 0) for name in END_STATUSES) + status.tasks_forgotten
        times = {name: counters[source]["buckets"] for name, source in TIMES.items() if source in counters}
        sample = _Sample(now, status.tasks_submitted, ended, times)
        self._samples.append(sample)
        self._rows.append(_row(self._samples[0], sample, status.tasks, counters))
        self._changed = self._changes()
        self._messages.clear()
        self.tick += 1

    def _changes(self) -> dict[str, Any] | None:
        """Kinds of objects that changed since the last sample, and the tasks with their parents (null: too many); None when
        there were more changes than are read: anything may have changed."""
        newest, _, rows = self._node.native.events(self._revision + 1, REVISIONS_READ_MAX)
        initialized, self._revision = self._revision > 0, newest
        if not initialized or len(rows) == REVISIONS_READ_MAX or sum(len(text) for _, text in rows) > BYTES_READ_MAX:
            return None
        events = [event for _, text in rows for event in _events(text)]
        tasks = [event for event in events if event.kind == "task"]
        ids = {event.id for event in tasks} | {event.object.parent_task_id for event in tasks if event.object.parent_task_id}
        return {"kinds": sorted({event.kind for event in events}), "tasks": sorted(ids) if len(ids) <= TASKS_LISTED_MAX else None}


def _row(before: _Sample, sample: _Sample, tasks: Mapping[str, int], counters: Mapping[str, Any]) -> list[float | None]:
    """One point of the page's charts, see `COLUMNS`."""
    seconds = sample.at - before.at
    row: list[float | None] = [
        time.time_ns() // 1_000_000,
        _rate(sample.submitted - before.submitted, seconds),
        _rate(sample.ended - before.ended, seconds),
        tasks.get("ready", 0),
        tasks.get("running", 0) + tasks.get("assigned", 0),
        counters.get("slots_total", 0),
    ]
    for name in TIMES:
        difference = _difference(before.times.get(name, ()), sample.times.get(name, ()))
        row += [percentile(difference, 0.5), percentile(difference, 0.99)]
    return row


def _rate(count: int, seconds: float) -> float | None:
    """None until there are two samples. A retried task ends twice: the rate is never negative."""
    return round(max(0, count) / seconds, 1) if seconds > 0 else None


def _difference(before: Buckets, after: Buckets) -> list[tuple[int | None, int]]:
    """The histogram of the values between two samples."""
    if len(before) != len(after):
        return []
    return [(bound, count - earlier) for (_, earlier), (bound, count) in zip(before, after, strict=True)]


def percentile(buckets: Buckets, share: float) -> float | None:
    """A percentile of cumulative buckets, taken as evenly filled; above the last bound that bound, None without any value."""
    if not buckets or buckets[-1][1] == 0:
        return None
    target, low, below = share * buckets[-1][1], 0, 0
    for bound, count in buckets:
        if bound is None:
            return low
        if count >= target:
            return round(low + (bound - low) * (target - below) / (count - below), 1)
        low, below = bound, count
    return low
