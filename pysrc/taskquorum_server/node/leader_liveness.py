"""Whether there is a leader, and whether it still answers what this node sends to it.

A node that is partitioned together with its leader keeps that leader for up to two more election timeouts, and its requests would
wait in vain. Missing answers show the partition sooner: a request is pending, and none was answered for a whole election timeout.
An overloaded cluster answers late, but it answers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final


class LeaderLiveness:
    """Counts pending requests. `now` returns monotonic seconds; `limit_s` is the longest time without an answer."""

    def __init__(self, now: Callable[[], float], limit_s: float) -> None:
        self._now = now
        self._limit_s = limit_s
        self._waiting = 0
        self._since: float | None = None

    def on_request(self) -> None:
        """A request was sent that a leader must answer."""
        self._waiting += 1
        if self._since is None:
            self._since = self._now()

    def on_answer(self, answered: bool) -> None:
        """It was answered, or timed out: only an answer ends the silence."""
        self._waiting -= 1
        assert self._waiting >= 0, "more ended than was asked"
        if answered:
            self._since = self._now() if self._waiting else None

    def reset(self) -> None:
        """Another leader is known: the silence was the previous one's, and pending requests are sent again."""
        self._since = self._now() if self._waiting else None

    @property
    def is_silent(self) -> bool:
        """A request is pending, and none has been answered for `limit_s`."""
        return self._since is not None and self._now() - self._since >= self._limit_s


class Elections:
    """Counts failed elections: each `timeout_s` without a leader is one.

    The nodes of a cluster do not all start at once, so the first START_S of a node's first search do not count.
    """

    START_S: Final = 30.0

    def __init__(self, now: Callable[[], float], timeout_s: float) -> None:
        self._now = now
        self._timeout_s = timeout_s
        self._failed = 0
        self._grace_s = self.START_S
        self._since: float | None = None

    def record_leader(self, known: bool) -> None:
        """A leader is known from now, or none is."""
        if known:
            self._failed, self._since, self._grace_s = self.failed, None, 0.0
        elif self._since is None:
            self._since = self._now() + self._grace_s

    @property
    def failed(self) -> int:
        """How many, with those of now."""
        lasted_s = 0.0 if self._since is None else max(0.0, self._now() - self._since)
        return self._failed + int(lasted_s / self._timeout_s)
