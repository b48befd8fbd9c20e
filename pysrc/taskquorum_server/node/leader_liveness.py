"""Detects a leader that has stopped responding, and counts failed elections.

If this node and the leader are both cut off from the majority, the leader only steps down after up to two election timeouts.
Requests would hang in the meantime. This module notices sooner, when requests are pending and the leader has not responded for a
whole election timeout. Overload does not trigger this, because an overloaded cluster still responds, only later.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final


class LeaderLiveness:
    """Tracks pending requests to the leader. `now` returns monotonic seconds, and `limit_s` is the longest acceptable silence."""

    def __init__(self, now: Callable[[], float], limit_s: float) -> None:
        self._now = now
        self._limit_s = limit_s
        self._waiting = 0
        self._since: float | None = None

    def on_request(self) -> None:
        """Records that a request was sent that needs a response from the leader."""
        self._waiting += 1
        if self._since is None:
            self._since = self._now()

    def on_answer(self, answered: bool) -> None:
        """Records that a request got a response or timed out. Only a response resets the silence timer."""
        self._waiting -= 1
        assert self._waiting >= 0, "more requests finished than were sent; please report this bug"
        if answered:
            self._since = self._now() if self._waiting else None

    def reset(self) -> None:
        """Restarts the silence timer for a new leader, to which the pending requests are sent again."""
        self._since = self._now() if self._waiting else None

    @property
    def is_waiting(self) -> bool:
        return self._waiting > 0

    @property
    def silent_s(self) -> float:
        return 0.0 if self._since is None else self._now() - self._since

    @property
    def is_silent(self) -> bool:
        """Whether the leader has responded to no request for `limit_s`, although at least one was waiting."""
        return self.silent_s >= self._limit_s


class Elections:
    """Counts each `timeout_s` without a leader as one failed election.

    The nodes of a cluster do not all start at once, so the first START_S seconds before a node's first leader are not counted.
    """

    START_S: Final = 30.0

    def __init__(self, now: Callable[[], float], timeout_s: float) -> None:
        self._now = now
        self._timeout_s = timeout_s
        self._failed = 0
        self._grace_s = self.START_S
        self._since: float | None = None

    def record_leader(self, known: bool) -> None:
        """Records whether a leader is currently known."""
        if known:
            self._failed = self.failed
            self._since = None
            self._grace_s = 0.0
        elif self._since is None:
            self._since = self._now() + self._grace_s

    @property
    def failed(self) -> int:
        """Number of failed elections, including the current period without a leader."""
        lasted_s = 0.0 if self._since is None else max(0.0, self._now() - self._since)
        return self._failed + int(lasted_s / self._timeout_s)
