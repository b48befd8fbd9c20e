"""Streams every change to the cluster's objects as server-sent events, in revision order."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Final

from taskquorum.errors import GoneError, InvalidError
from taskquorum_server.features.state.event_tail import (
    REVISIONS_READ_MAX,
    Chunk,
    EventFilter,
    EventTail,
    Row,
)
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.current_streams import Needs
from taskquorum_server.http.streams import EventStream
from taskquorum_server.process.timers import RepeatingTimer

KINDS: Final = ("task", "node", "agent", "lock", "kv", "budget", "quota", "conflict", "negotiation")
SELECTION_S: Final = 0.1
"""A watch with `status` reads this often. It rejects nearly all events, so waking it for each commit would slow the node."""


def watch(call: Call, tail: EventTail) -> None:
    """Streams changes starting at `from_revision` or after `Last-Event-ID`. Without either, only new changes are sent."""
    if "or_warning" in call.query and "status" not in call.query:
        raise InvalidError("or_warning adds events to those of `status`. Pass that parameter too", field="or_warning")
    next_revision = first_revision(call)
    if next_revision <= _newest(call) + 1:
        _watch(call, tail, next_revision)
    else:  # This node may be behind the node that the watcher was connected to before.
        call.node.await_read_index(lambda: _watch(call, tail, check_reached(call, next_revision)), call.fail)


def _watch(call: Call, tail: EventTail, next_revision: int) -> None:
    native = call.state
    event_filter = EventFilter.of(call.query)._replace(tenant_only=call.tenant is not None)
    statuses = call.query.get("status")
    read_events: Callable[[int, int], tuple[int, int, list[tuple[int, bytes]]]] = native.events
    if statuses is not None:
        read_events = functools.partial(native.events_with_status, list(statuses), call.query.get("or_warning"))
        event_filter = event_filter._replace(kinds=frozenset({"task"}).intersection(event_filter.kinds or KINDS))
    if event_filter.kinds is not None and event_filter.kinds >= set(KINDS):
        event_filter = event_filter._replace(kinds=None)
    sent = next_revision - 2
    started = False

    def read_stored() -> Chunk:
        newest, oldest, rows = read_events(next_revision, REVISIONS_READ_MAX)
        if next_revision < oldest:
            raise GoneError(
                f"revisions before {oldest} have been compacted. Read the current state, then watch from its revision",
                oldest=oldest,
            )
        after = rows[-1][0] + 1 if rows else max(next_revision, newest + 1)
        return Chunk([Row(*row) for row in rows], after, len(rows) > 0 and after <= newest)

    def read() -> tuple[list[bytes], bool]:
        nonlocal next_revision, sent, started
        cached = tail.read_from(next_revision) if statuses is None else None
        chunk = cached or read_stored()
        messages = []
        for row in chunk.rows:
            message = row.message(event_filter)
            if message is not None:
                messages.append(message)
                sent = row.revision
        next_revision = chunk.next
        if not started and not messages:
            messages.append(progress())  # A client that disconnects before the first event can resume from here.
        started = True
        return messages, chunk.more

    def progress() -> bytes:
        """Returns a keep-alive message that carries the stream's current revision.

        A client that reconnects then resumes from there, instead of making the node scan the filtered-out events again.
        """
        nonlocal sent
        if sent >= next_revision - 1:
            return b":\n\n"
        sent = next_revision - 1
        return b'id: %d\ndata: {"revision":%d,"events":[]}\n\n' % (sent, sent)

    if statuses is None:
        stream = EventStream(call, SSE, read, progress, tail.follow(), needs=Needs.CURRENT_DATA)
    else:
        wake = functools.partial(_wake_regularly, call)
        stream = EventStream(call, SSE, read, progress, subscribe=wake, needs=Needs.CURRENT_DATA)
    stream.begin()


def _wake_regularly(call: Call, wake: Callable[[int], None]) -> Callable[[], None]:
    timer = RepeatingTimer(call.loop, SELECTION_S, lambda: wake(0))
    timer.start()
    return timer.stop


def first_revision(call: Call) -> int:
    """Returns the first revision that a stream of changes should send. Raises GoneError if it has been compacted."""
    newest, oldest, _ = call.state.events(1 << 62, 1)
    next_revision = _start(call, newest)
    if next_revision < oldest:
        raise GoneError(
            f"revisions before {oldest} have been compacted. Read the current state, then watch from its revision",
            field="from_revision",
            oldest=oldest,
            newest=newest,
        )
    return next_revision


def _newest(call: Call) -> int:
    newest, _, _ = call.state.events(1 << 62, 1)
    return newest


def check_reached(call: Call, next_revision: int) -> int:
    """Checks that a watch can start at `next_revision`, and returns that revision.

    Call it after this node has caught up with the leader. Raises InvalidError if the cluster has not reached the revision, which
    means that it came from another cluster or from before a backup was restored.
    """
    newest = _newest(call)
    if next_revision > newest + 1:
        field = "Last-Event-ID" if "last-event-id" in call.request.headers else "from_revision"
        raise InvalidError(
            f"cannot watch from revision {next_revision}, because the newest revision is {newest}. Read the current state, "
            "then watch from its revision",
            field=field,
            newest=newest,
        )
    return next_revision


def last_event(call: Call) -> int | None:
    """Returns the `Last-Event-ID` of a reconnecting client, or None for a new stream."""
    last = call.request.headers.get("last-event-id")
    if last is None:
        return None
    if not (last.isascii() and last.isdigit()) or len(last) > 18:
        raise InvalidError(
            f"Last-Event-ID must be the numeric id of a message from this stream, got {last[:100]!r}", field="Last-Event-ID"
        )
    return int(last)


def _start(call: Call, newest: int) -> int:
    last = last_event(call)
    if last is not None:
        return last + 1
    start = call.query.get("from_revision")
    return newest + 1 if start is None else max(1, int(start))  # 0 means "from the beginning", and the first revision is 1.
