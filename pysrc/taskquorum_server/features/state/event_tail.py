"""Caches the newest events so that they are read and rendered once for all watchers.

The cache holds, in order, every revision with events from `_first` up to `_next`. A watcher that is further behind reads from the
node instead. Each filter is applied once per revision, however many watchers share it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Raw, Struct

from taskquorum_server.http.call import call_once
from taskquorum_server.node.node import Node

REVISIONS_READ_MAX: Final = 256
REVISIONS_CACHED_MAX: Final = 4_096
BYTES_CACHED_MAX: Final = 8 << 20
MESSAGES_CACHED_MAX: Final = 16
"""Maximum number of filters for which one revision's rendered message is cached."""


class EventFilter(NamedTuple):
    """A watcher's filter. A field that is None matches everything."""

    kinds: frozenset[str] | None
    task: str | None
    label: tuple[str, str] | None
    prefix: str | None
    tenant: str | None
    tenant_only: bool = False
    """If true, only the tenant's own objects match. This excludes agents and nodes, which belong to no tenant."""

    @classmethod
    def of(cls, query: Mapping[str, Any]) -> EventFilter:
        return cls(query.get("kinds"), query.get("task"), query.get("label"), query.get("prefix"), query.get("tenant"))


_ALL_EVENTS: Final = EventFilter(None, None, None, None, None)


class _Event(Struct):
    kind: str
    id: str = ""
    object: Raw = msgspec.field(default_factory=lambda: Raw(b"{}"))


class _Object(Struct):
    """The fields of a task or key that filters use."""

    parent_task_id: str | None = None
    labels: dict[str, str] = {}
    tenant: str | None = None


_items: Final = msgspec.json.Decoder(list[Raw]).decode
_event: Final = msgspec.json.Decoder(_Event).decode
_object: Final = msgspec.json.Decoder(_Object).decode


def _matches(event: _Event, shown: _Object, event_filter: EventFilter) -> bool:
    kind = event.kind
    if event_filter.kinds is not None and kind not in event_filter.kinds:
        return False
    if event_filter.tenant is not None and shown.tenant not in (
        (event_filter.tenant,) if event_filter.tenant_only else (None, event_filter.tenant)
    ):
        return False
    if kind == "task":
        if event_filter.task is not None and event_filter.task not in (event.id, shown.parent_task_id):
            return False
        return event_filter.label is None or shown.labels.get(event_filter.label[0]) == event_filter.label[1]
    return kind != "kv" or event_filter.prefix is None or event.id.startswith(event_filter.prefix)


class Row:
    """All events of one revision, with their rendered stream messages."""

    __slots__ = ("_events", "_messages", "_parsed", "revision")

    def __init__(self, revision: int, events: bytes) -> None:
        self.revision = revision
        self._events = events
        self._parsed: list[tuple[bytes, _Event, _Object]] | None = None
        self._messages: dict[EventFilter, bytes | None] = {}

    @property
    def size(self) -> int:
        return len(self._events)

    def message(self, event_filter: EventFilter) -> bytes | None:
        """Returns the message for a watcher with this filter, or None if no event matches."""
        if event_filter not in self._messages:
            if len(self._messages) == MESSAGES_CACHED_MAX:
                self._messages.clear()
            self._messages[event_filter] = self._render(event_filter)
        return self._messages[event_filter]

    def _render(self, event_filter: EventFilter) -> bytes | None:
        events = self._events
        if event_filter != _ALL_EVENTS:
            if self._parsed is None:
                texts = [bytes(text) for text in _items(events)]
                parsed = [_event(text) for text in texts]
                self._parsed = [(text, event, _object(event.object)) for text, event in zip(texts, parsed, strict=True)]
            kept = [text for text, event, shown in self._parsed if _matches(event, shown, event_filter)]
            if not kept:
                return None
            events = b"[" + b",".join(kept) + b"]"
        shown_events = events.replace(b"\n", b" ")
        return b'id: %d\ndata: {"revision":%d,"events":%b}\n\n' % (self.revision, self.revision, shown_events)


class Chunk(NamedTuple):
    """Consecutive rows, and the revision at which to continue reading."""

    rows: list[Row]
    next: int
    more: bool


class EventTail:
    """The cache of the newest events. Use it only from the event loop's thread."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._followers = 0
        self._unwatch: Callable[[], None] = lambda: None
        self._rows: deque[Row] = deque()
        self._bytes = 0
        self._first = self._next = 0
        self._last_read: tuple[int, Chunk] | None = None
        """The start revision and result of the last read. Most watchers are at the same revision and can reuse it."""

    def follow(self) -> Callable[[], None]:
        """Registers a watcher, and returns a function that unregisters it.

        While any watcher is registered, new events are cached before streams are notified of them.
        """
        self._followers += 1
        if self._followers == 1:
            self._unwatch = self._node.watch_events(self._advance)
            newest, _, _ = self._node.native.events(1 << 62, 1)
            self._first = self._next = newest + 1

        def unfollow() -> None:
            self._followers -= 1
            if not self._followers:
                self._unwatch()
                self._rows.clear()
                self._bytes = 0

        return call_once(unfollow)

    def _advance(self, revision: int) -> None:
        """Reads the new events up to `revision` into the cache."""
        self._last_read = None
        while self._next <= revision:
            newest, oldest, rows = self._node.native.events(self._next, REVISIONS_READ_MAX)
            # This node installed a snapshot and never saw these events. Drop the cache, so that clients that need them get
            # GoneError.
            if self._next < oldest:
                self._rows.clear()
                self._bytes = 0
                self._first = oldest
            for row in rows:
                self._rows.append(Row(*row))
                self._bytes += len(row[1])
            self._next = rows[-1][0] + 1 if rows else max(self._next, newest + 1)
            while len(self._rows) > REVISIONS_CACHED_MAX or self._bytes > BYTES_CACHED_MAX:
                dropped = self._rows.popleft()
                self._bytes -= dropped.size
                self._first = dropped.revision + 1

    def read_from(self, revision: int) -> Chunk | None:
        """Returns up to 256 cached revisions starting at `revision`, or None if that revision is older than the cache."""
        if revision < self._first:
            return None
        if revision >= self._next:
            return Chunk([], revision, False)
        if self._last_read is not None and self._last_read[0] == revision:
            return self._last_read[1]
        # Most reads want the newest rows, so search the deque from its end.
        count = 0
        for row in reversed(self._rows):
            if row.revision < revision:
                break
            count += 1
        start = len(self._rows) - count
        found = [self._rows[position] for position in range(start, min(start + REVISIONS_READ_MAX, len(self._rows)))]
        more = count > len(found)
        chunk = Chunk(found, found[-1].revision + 1 if more else self._next, more)
        self._last_read = (revision, chunk)
        return chunk
