"""Feeds the dashboard. The node is sampled twice a second, and each sample is rendered once for all open pages.

Invariants:
* Sampling stops LINGER_S after the last page closes.
* Sampling uses at most 1 % of a core, so a node with very many agents is sampled less often.
* A slow page gets the newest sample instead of a backlog, with a flag that anything may have changed.
* Changes are summarized by object kind and, up to a limit, by task. There is never one message per change.
* A page whose token is bound to a tenant gets only the node's time, whether it has a leader, and that tenant's changes.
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
from taskquorum_server.process.timers import RepeatingTimer

TICK_S: Final = 0.5
LOOP_SHARE: Final = 0.01
HISTORY_TICKS: Final = 600
LINGER_S: Final = 300.0
"""How long sampling continues after the last page closes, so that a reopened page still has its history."""
WINDOW_TICKS: Final = 6
"""Number of recent samples over which the dashboard's rates and percentiles are computed. A single sample has too few values."""
REVISIONS_READ_MAX: Final = 64
BYTES_READ_MAX: Final = 256 << 10
"""If more bytes of events than this arrive between two samples, they are not parsed. The dashboard is told to reload all its data
instead.
"""
TASKS_LISTED_MAX: Final = 200

TIMES: Final = {"assignment": "assignment_us", "propagation": "propagation_us", "fsync": "fsync_us"}
"""The node's histograms whose p50 and p99 the dashboard shows. Followers record them too."""
COLUMNS: Final = (
    "at_ms", "submitted_per_s", "ended_per_s", "waiting", "running", "slots",
    *(f"{name}_p{share}_us" for name in TIMES for share in (50, 99)),
)  # fmt: skip

Buckets = Sequence[tuple[int | None, int]]


class _Object(Struct):
    parent_task_id: str | None = None
    tenant: str | None = None


class _Event(Struct):
    kind: str
    id: str = ""
    object: _Object = msgspec.field(default_factory=_Object)


class _Quorum(Struct):
    has_quorum: bool = True


class _Status(Struct):
    """The parts of a node's status that the feed reads."""

    tasks: dict[str, int] = {}
    tasks_submitted: int = 0
    tasks_forgotten: int = 0
    observed_at: str | None = None
    leader: str | None = None
    quorum: _Quorum = msgspec.field(default_factory=_Quorum)


class _Sample(NamedTuple):
    """The node's counters at one point in time. `at` is in monotonic seconds."""

    at: float
    submitted: int
    ended: int
    times: dict[str, Buckets]


_events: Final = msgspec.json.Decoder(list[_Event]).decode
_status: Final = msgspec.json.Decoder(_Status).decode
_counters: Final = msgspec.json.Decoder(dict[str, Any]).decode


class DashboardFeed:
    """Samples the node for the dashboard. Use it only from the event loop's thread.

    `tick` counts the samples, and each page remembers the last tick that it received.
    """

    def __init__(self, node: Node, loop: AbstractEventLoop, status: Callable[[], bytes]) -> None:
        """`status` returns the body of `/cluster/status`."""
        self.tick = 0
        self._node = node
        self._loop = loop
        self._status = status
        self._pages: list[Callable[[int], None]] = []
        self._idle_since = 0.0
        self._timer = RepeatingTimer(loop, TICK_S, self._tick)
        self._samples: deque[_Sample] = deque(maxlen=WINDOW_TICKS + 1)
        self._rows: deque[list[float | None]] = deque(maxlen=HISTORY_TICKS)
        self._revision = 0
        self._shown = b"{}"
        self._observed_at: str | None = None
        self._has_leader = True
        self._events: list[_Event] | None = None
        """The events since the previous sample, or None if there were too many to read."""
        self._messages: dict[tuple[int, str | None], bytes] = {}
        """Cached messages for the latest sample. The key is the last sample that a browser has received, and the browser's
        tenant. Most browsers have the same key, so they share one message.
        """

    def follow(self, page: Callable[[int], None]) -> Callable[[], None]:
        """Calls `page` after every sample until the returned function is called."""
        self._pages.append(page)
        if not self._timer.is_started:
            self._samples.clear()
            self._timer.run_now()

        def unfollow() -> None:
            if page in self._pages:
                self._pages.remove(page)
                self._idle_since = self._loop.time()

        return unfollow

    def stop(self) -> None:
        self._timer.stop()

    def message_since(self, tick: int, tenant: str | None = None) -> bytes | None:
        """Returns the next message for a browser that last received sample number `tick` (0 if none), or None if there is nothing
        new. `tenant` is the tenant to which the browser's token is bound.
        """
        if tick == self.tick:
            return None
        message = self._messages.get((tick, tenant))
        if message is None:
            message = self._messages[tick, tenant] = self._message(tick, tenant)
        return message

    def _message(self, tick: int, tenant: str | None) -> bytes:
        shown: dict[str, Any] = {"status": {"observed_at": self._observed_at, "nodes": []}, "rows": []}
        if tenant is None:
            shown = {"status": Raw(self._shown), "rows": list(self._rows)[tick - self.tick if tick else 0 :]}
        shown["has_leader"] = self._has_leader
        if tick == 0:
            shown |= {"node_id": self._node.node_id, "columns": COLUMNS, "tenant": tenant}
        else:
            shown["changed"] = _changes(self._events, tenant) if tick == self.tick - 1 and self._events is not None else None
        return b"event: %b\ndata: %b\n\n" % (b"tick" if tick else b"hello", msgspec.json.encode(shown))

    def _tick(self) -> None:
        started_s = self._loop.time()
        if not self._pages and started_s - self._idle_since > LINGER_S:
            self._timer.stop()
            return
        # The pause after a sample is 100 times the sample's CPU time. With elapsed time instead, a stall of 1 s during the
        # sample would stop the dashboard's updates for 100 s.
        cpu_before_s = time.thread_time()
        self._take_sample(started_s)
        for page in tuple(self._pages):
            page(self.tick)
        cost_s = time.thread_time() - cpu_before_s
        self._timer.run_in(max(TICK_S, cost_s / LOOP_SHARE))

    def _take_sample(self, now: float) -> None:
        native = self._node.native
        self._shown = self._status()
        status = _status(self._shown)
        counters = _counters(native.counters())
        ended = sum(status.tasks.get(name, 0) for name in END_STATUSES) + status.tasks_forgotten
        times = {name: counters[source]["buckets"] for name, source in TIMES.items() if source in counters}
        sample = _Sample(now, status.tasks_submitted, ended, times)
        self._samples.append(sample)
        self._rows.append(_row(self._samples[0], sample, status.tasks, counters))
        self._observed_at = status.observed_at
        self._has_leader = status.leader is not None and status.quorum.has_quorum
        self._events = self._new_events()
        self._messages.clear()
        self.tick += 1

    def _new_events(self) -> list[_Event] | None:
        newest, _, rows = self._node.native.events(self._revision + 1, REVISIONS_READ_MAX)
        initialized = self._revision > 0
        self._revision = newest
        if not initialized or len(rows) == REVISIONS_READ_MAX or sum(len(text) for _, text in rows) > BYTES_READ_MAX:
            return None
        return [event for _, text in rows for event in _events(text)]


def _changes(events: list[_Event], tenant: str | None) -> dict[str, Any]:
    """Returns the kinds of object that changed, and the ids of the changed tasks and their parents.

    The field `tasks` is None if there are more than `TASKS_LISTED_MAX` ids.
    """
    if tenant is not None:
        # Keep the events of all agents too. Agents belong to no tenant, and the browser learns only that some agent changed.
        events = [event for event in events if event.object.tenant == tenant or event.kind == "agent"]
    tasks = [event for event in events if event.kind == "task"]
    ids = {event.id for event in tasks} | {event.object.parent_task_id for event in tasks if event.object.parent_task_id}
    return {"kinds": sorted({event.kind for event in events}), "tasks": sorted(ids) if len(ids) <= TASKS_LISTED_MAX else None}


def _row(before: _Sample, sample: _Sample, tasks: Mapping[str, int], counters: Mapping[str, Any]) -> list[float | None]:
    """Returns one data point for the dashboard's charts, in the order of `COLUMNS`."""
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
    """Returns `count` per second, or None if no time has passed.

    A negative count is treated as 0. It occurs because retrying a finished task lowers the number of finished tasks.
    """
    return round(max(0, count) / seconds, 1) if seconds > 0 else None


def _difference(before: Buckets, after: Buckets) -> list[tuple[int | None, int]]:
    """Returns the histogram of the values recorded between two samples."""
    if len(before) != len(after):
        return []
    return [(bound, count - earlier) for (_, earlier), (bound, count) in zip(before, after, strict=True)]


def percentile(buckets: Buckets, share: float) -> float | None:
    """Estimates a percentile from cumulative buckets by linear interpolation.

    Returns the last bound if the percentile lies above it, and None if the histogram is empty.
    """
    if not buckets or buckets[-1][1] == 0:
        return None
    target = share * buckets[-1][1]
    low = 0
    below = 0
    for bound, count in buckets:
        if bound is None:
            return low
        if count >= target:
            return round(low + (bound - low) * (target - below) / (count - below), 1)
        low = bound
        below = count
    return low
