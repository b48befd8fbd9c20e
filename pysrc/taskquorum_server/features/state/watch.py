"""Watch: every change of the cluster's objects in the order of revisions, as server-sent events."""

from __future__ import annotations

from typing import Final

from taskquorum.errors import GoneError, InvalidError
from taskquorum_server.features.state.event_tail import (
    REVISIONS_READ_MAX,
    Chunk,
    EventFilter,
    Row,
)
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.streams import EventStream

KINDS: Final = ("task", "node", "agent", "lock", "kv", "budget", "quota", "conflict", "negotiation")


def watch(call: Call) -> None:
    """Streams from `from_revision` (included) or after `Last-Event-ID`; without either, from now on."""
    next_revision = first_revision(call)
    if next_revision <= _newest(call) + 1:
        _watch(call, next_revision)
    else:  # This node may be behind the one that the watcher was connected to.
        call.services.node.await_read_index(lambda: _watch(call, check_reached(call, next_revision)), call.fail)


def _watch(call: Call, next_revision: int) -> None:
    native, tail = call.services.state, call.services.event_tail
    event_filter = EventFilter.of(call.query)._replace(tenant_only=call.tenant is not None)
    if event_filter.kinds is not None and event_filter.kinds >= set(KINDS):
        event_filter = event_filter._replace(kinds=None)
    sent, started = next_revision - 2, False

    def read_stored() -> Chunk:
        newest, oldest, rows = native.events(next_revision, REVISIONS_READ_MAX)
        if next_revision < oldest:
            raise GoneError(f"revisions before {oldest} have been compacted", oldest=oldest)
        after = rows[-1][0] + 1 if rows else max(next_revision, newest + 1)
        return Chunk([Row(*row) for row in rows], after, len(rows) > 0 and after <= newest)

    def read() -> tuple[list[bytes], bool]:
        nonlocal next_revision, sent, started
        chunk = tail.read_from(next_revision) or read_stored()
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
        """The watcher's position without events: a client that reconnects with it skips what its filter excluded."""
        nonlocal sent
        if sent >= next_revision - 1:
            return b":\n\n"
        sent = next_revision - 1
        return b'id: %d\ndata: {"revision":%d,"events":[]}\n\n' % (sent, sent)

    EventStream(call, SSE, read, progress, tail.follow()).begin()


def first_revision(call: Call) -> int:
    """Where a stream of changes begins. Raises GoneError when that has been compacted."""
    newest, oldest, _ = call.services.state.events(1 << 62, 1)
    next_revision = _start(call, newest)
    if next_revision < oldest:
        raise GoneError(
            f"revisions before {oldest} have been compacted: read the state and watch from there",
            field="from_revision",
            oldest=oldest,
            newest=newest,
        )
    return next_revision


def _newest(call: Call) -> int:
    newest, _, _ = call.services.state.events(1 << 62, 1)
    return newest


def check_reached(call: Call, next_revision: int) -> int:
    """The first revision of a stream. Raises InvalidError when the cluster has not reached it, as of a read index: the
    revision is another cluster's, or one from before a backup was restored."""
    newest = _newest(call)
    if next_revision > newest + 1:
        field = "Last-Event-ID" if "last-event-id" in call.request.headers else "from_revision"
        raise InvalidError(f"the newest revision is {newest}: read the state and watch from there", field=field, newest=newest)
    return next_revision


def last_event(call: Call) -> int | None:
    """The `Last-Event-ID` of a reconnecting client; None for a new stream."""
    last = call.request.headers.get("last-event-id")
    if last is None:
        return None
    if not (last.isascii() and last.isdigit()) or len(last) > 18:
        raise InvalidError("the id of a message", field="Last-Event-ID")
    return int(last)


def _start(call: Call, newest: int) -> int:
    last = last_event(call)
    if last is not None:
        return last + 1
    start = call.query.get("from_revision")
    return newest + 1 if start is None else int(start)
