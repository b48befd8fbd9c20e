"""Ends the streams that promise current data when this node has none, so that their clients resume on another node."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final, Protocol

CHECK_S: Final = 0.5
GRACE_S: Final = 3.0
"""How long a node may be without current data before it ends its streams. An ordinary election is shorter."""


class Needs(enum.Enum):
    """What a stream needs in order to be of use to its client."""

    NOTHING = enum.auto()
    """It shows this node's own state, or is ended by other means."""
    CURRENT_DATA = enum.auto()
    SAME_LEADER = enum.auto()
    """It shows data that only the leader has in memory, so it also ends when another node leads."""


class Endable(Protocol):
    """An open stream that the node can end."""

    def end(self) -> None: ...


class CurrentStreams:
    """The open streams of one node that promise current data."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._streams: set[Endable] = set()
        self._leaders: dict[Endable, str | None] = {}
        """For each stream that needs the same leader, the leader with which it began."""
        self._outdated_since: float | None = None

    def add(self, stream: Endable, needs: Needs, leader: str | None) -> None:
        if needs is not Needs.NOTHING:
            self._streams.add(stream)
        if needs is Needs.SAME_LEADER:
            self._leaders[stream] = leader

    def discard(self, stream: Endable) -> None:
        self._streams.discard(stream)
        self._leaders.pop(stream, None)

    def check(self, leader: str | None, is_current: bool) -> None:
        """Ends the streams that have become useless. Call it every `CHECK_S`."""
        if leader is not None:
            for stream, first_leader in list(self._leaders.items()):
                if first_leader != leader:
                    stream.end()
        now = self._clock()
        if is_current:
            self._outdated_since = None
        elif self._outdated_since is None:
            self._outdated_since = now
        elif now - self._outdated_since >= GRACE_S:
            # A client that comes back gets the same time again, so that it does not reconnect in a tight loop.
            self._outdated_since = now
            for stream in list(self._streams):
                stream.end()
