"""Tracks which attempts an agent may still work on. The code does no I/O, and the caller passes in the time.

An agent has one lease for all of its attempts, which the leader extends by responding to a heartbeat. The agent measures the
lease from the moment it sent the heartbeat, so the lease always expires on the agent first
(invariants.md: fence-before-reassign).
When it expires, all attempts are suspended. An attempt resumes only if a later response lists it.

An attempt whose `state` is not HELD must not have side effects or send a result. A finished attempt is never accepted again. A
lost attempt can be, for example after a lagging server failed to list it.
"""

from __future__ import annotations

import enum
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable
from functools import partial

Key = tuple[str, int]
"""Identifies an attempt by its task id and epoch."""

FENCE_NUMERATOR, FENCE_DENOMINATOR = 3, 4
"""The agent stops after three quarters of the lease (3 s of 4 s). The rest allows for clock drift and network delay."""
REMEMBERED_MAX = 16_384
"""Number of finished attempts that are remembered, so that a late duplicate assignment is not run again."""


def _clock_that_counts_sleep() -> Callable[[], float]:
    """Returns a clock that keeps running while the machine sleeps, which `time.monotonic` does not on Linux and macOS."""
    clock = getattr(time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)
    return time.monotonic if clock is None else partial(time.clock_gettime, clock)


lease_clock: Callable[[], float] = _clock_that_counts_sleep()
"""The clock for leases, in seconds. It includes system sleep, so a laptop that wakes up later sees its leases as expired."""


class LeaseState(enum.Enum):
    """Whether an attempt may continue."""

    HELD = "held"
    SUSPENDED = "suspended"
    LOST = "lost"
    """The attempt no longer belongs to this agent."""


class Lease:
    """An agent's lease. It is thread-safe, because one thread sends heartbeats while the tasks' threads check it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._until = 0.0
        self._held: dict[Key, bool] = {}
        self._submits: dict[Key, int] = {}
        """For each attempt that this agent holds, the revision at which its task was submitted."""
        self._finished: dict[Key, int] = {}
        self._finish_order: deque[Key] = deque()
        self._followers: dict[Key, Callable[[float], None]] = {}

    def grant(self, sent_at: float, lease_ms: int) -> None:
        """Starts a new lease after a registration, measured from when the request was sent. All earlier attempts are dropped."""
        with self._lock:
            self._until = sent_at + fence_s(lease_ms)
            self._remember(self._held)
            self._held.clear()
            self._notify_followers()

    def take(self, key: Key, now: float, submit_revision: int = 0) -> bool:
        """Accepts an assigned attempt, or returns False if it is already held or has finished.

        If the lease has expired, the attempt starts suspended. A new task can reuse the id and epochs of a deleted one, so an
        attempt with a higher `submit_revision` than the finished one counts as new.
        """
        with self._lock:
            is_valid = now < self._until
            if not is_valid:
                self._suspend_if_over(now)
            if key in self._held or submit_revision <= self._finished.get(key, -1):
                return False
            self._held[key] = is_valid
            self._submits[key] = submit_revision
            return True

    def finish(self, *keys: Key) -> None:
        """Marks attempts as finished once the server has acknowledged their results. They are never accepted again."""
        with self._lock:
            for key in keys:
                self._held.pop(key, None)
            self._remember(keys)

    def lose(self, key: Key) -> None:
        """Drops an attempt that no longer belongs to this agent."""
        with self._lock:
            self._held.pop(key, None)
            self._submits.pop(key, None)
            self._notify_followers()

    def follow(self, key: Key, notify: Callable[[float], None] | None) -> None:
        """Subscribes to the time until which an attempt may continue. Pass None to unsubscribe.

        `notify` is called immediately and on every change, from any thread. It receives 0 when the attempt must stop.
        """
        with self._lock:
            if notify is None:
                self._followers.pop(key, None)
            else:
                self._followers[key] = notify
                notify(self._until if self._held.get(key) else 0.0)

    def held(self) -> list[Key]:
        """Returns the attempts to list in the next heartbeat or poll.

        Suspended ones are included, so a response can resume them.
        """
        with self._lock:
            return list(self._held)

    def renewed(self, sent_at: float, lease_ms: int, sent: Iterable[Key], listed: Iterable[Key] | None, now: float) -> list[Key]:
        """Applies the response to a heartbeat, and returns the attempts that were lost.

        `sent` has the attempts in the heartbeat, and `listed` those in the response. If `listed` is None, nothing is lost or
        resumed. A `lease_ms` of 0 means that the lease was not extended.
        """
        with self._lock:
            self._suspend_if_over(now)
            current = set() if listed is None else set(listed)
            lost = [key for key in sent if key in self._held and key not in current] if listed is not None else []
            for key in lost:
                del self._held[key], self._submits[key]
            if lease_ms > 0:
                self._until = max(self._until, sent_at + fence_s(lease_ms))
                if now < self._until:
                    for key in current & self._held.keys():
                        self._held[key] = True
            self._notify_followers()
            return lost

    def is_held(self, key: Key, now: float) -> bool:
        """Returns whether the attempt's state is HELD. This is the fast path, and does not take the lock."""
        return now < self._until and self._held.get(key, False)

    def state(self, key: Key, now: float) -> LeaseState:
        """Returns whether the attempt may continue at the time `now`."""
        with self._lock:
            self._suspend_if_over(now)
            going = self._held.get(key)
            if going is None:
                return LeaseState.LOST
            return LeaseState.HELD if going else LeaseState.SUSPENDED

    def remaining_s(self, now: float) -> float:
        """Returns the seconds until the agent must stop its attempts, or 0 if that time has passed."""
        with self._lock:
            return max(0.0, self._until - now)

    def _suspend_if_over(self, now: float) -> None:
        if now >= self._until:
            for key in self._held:
                self._held[key] = False

    def _notify_followers(self) -> None:
        for key, notify in self._followers.items():
            notify(self._until if self._held.get(key) else 0.0)

    def _remember(self, keys: Collection[Key]) -> None:
        for key in keys:
            # Remember the revision at which the task was submitted, so that `take` can distinguish a duplicate assignment from a
            # new task with the same id. If the revision is unknown, `sys.maxsize` makes every such assignment count as a
            # duplicate.
            self._finished[key] = self._submits.pop(key, 0) or self._finished.get(key, sys.maxsize)
        self._finish_order.extend(keys)
        for _ in range(len(self._finish_order) - REMEMBERED_MAX):
            self._finished.pop(self._finish_order.popleft(), None)


def fence_s(lease_ms: int) -> float:
    """Returns how many seconds after sending a heartbeat the agent must stop, for a lease of `lease_ms`."""
    return lease_ms * FENCE_NUMERATOR / FENCE_DENOMINATOR / 1000
