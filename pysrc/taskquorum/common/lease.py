"""What an agent may still work on: pure bookkeeping, with the clock passed in.

An agent holds one lease for all its attempts. The leader extends it by its reply to a heartbeat, and
the agent counts from the moment it *sent* that heartbeat, so its own clock always runs out first
(invariants.md: fence-before-reassign). When it ran out every attempt is suspended, and only a later reply that lists
an attempt resumes it.

What always holds: an attempt whose `state` is not HELD must neither touch the world nor send a
result. A finished attempt is never taken again; one that was lost may be assigned again, for
instance when a server that lagged behind did not list it.
"""

from __future__ import annotations

import enum
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from functools import partial

Key = tuple[str, int]
"""(task id, epoch): one attempt."""

FENCE_NUMERATOR, FENCE_DENOMINATOR = 3, 4
"""The agent stops after ¾ of the lease: 3 s of 4 s; the rest is for drift and the way of the reply."""
REMEMBERED_MAX = 16_384
"""Attempts that finished here and are remembered, so that a late duplicate of one is not run again."""


lease_clock: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)
"""Seconds that also pass while the machine sleeps: a laptop that wakes after an hour holds nothing any more."""


class LeaseState(enum.Enum):
    """Whether an attempt may go on."""

    HELD = "held"
    SUSPENDED = "suspended"
    LOST = "lost"
    """Not held at all."""


class Lease:
    """Thread-safe: one thread sends heartbeats, those that run tasks check."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._until = 0.0
        self._held: dict[Key, bool] = {}
        self._finished: OrderedDict[Key, None] = OrderedDict()
        self._followers: dict[Key, Callable[[float], None]] = {}

    def grant(self, sent_at: float, lease_ms: int) -> None:
        """A registration was answered: the lease counts from when it was sent; nothing is held."""
        with self._lock:
            self._until = sent_at + fence_s(lease_ms)
            for key in self._held:
                self._remember(key)
            self._held.clear()
            self._notify_followers()

    def take(self, key: Key, now: float) -> bool:
        """Takes on an attempt that was assigned; False for one that is held or finished (a duplicate). While the lease has run
        out it is suspended from the beginning."""
        with self._lock:
            self._suspend_if_over(now)
            if key in self._held or key in self._finished:
                return False
            self._held[key] = now < self._until
            return True

    def finish(self, key: Key) -> None:
        """The attempt's result was answered for: it is no longer held and never taken again."""
        with self._lock:
            self._held.pop(key, None)
            self._remember(key)

    def lose(self, key: Key) -> None:
        """The attempt is no longer ours."""
        with self._lock:
            self._held.pop(key, None)
            self._notify_followers()

    def follow(self, key: Key, notify: Callable[[float], None] | None) -> None:
        """`notify` gets the time until which the attempt may go on, now and whenever that changes, 0 once it may not; from any
        thread. None ends it."""
        with self._lock:
            if notify is None:
                self._followers.pop(key, None)
            else:
                self._followers[key] = notify
                notify(self._until if self._held.get(key) else 0.0)

    def held(self) -> list[Key]:
        """What the next heartbeat or poll must list: suspended attempts too, so that a reply can resume them."""
        with self._lock:
            return list(self._held)

    def renewed(self, sent_at: float, lease_ms: int, sent: Iterable[Key], listed: Iterable[Key] | None, now: float) -> list[Key]:
        """A heartbeat was answered. Returns the attempts that are lost by it.

        `sent` is what the heartbeat listed and `listed` what the reply did (None: it named nothing, so
        nothing is resumed). `lease_ms` of 0 means that the lease was not extended.
        """
        with self._lock:
            self._suspend_if_over(now)
            current = set() if listed is None else set(listed)
            lost = [key for key in sent if key in self._held and key not in current] if listed is not None else []
            for key in lost:
                del self._held[key]
            if lease_ms > 0:
                self._until = max(self._until, sent_at + fence_s(lease_ms))
                if now < self._until:
                    for key in current & self._held.keys():
                        self._held[key] = True
            self._notify_followers()
            return lost

    def is_held(self, key: Key, now: float) -> bool:
        """Whether `state` is HELD, without a lock: for the many attempts of which it is true."""
        return now < self._until and self._held.get(key, False)

    def state(self, key: Key, now: float) -> LeaseState:
        """Whether the attempt may go on at `now`."""
        with self._lock:
            self._suspend_if_over(now)
            going = self._held.get(key)
            if going is None:
                return LeaseState.LOST
            return LeaseState.HELD if going else LeaseState.SUSPENDED

    def remaining_s(self, now: float) -> float:
        """Seconds until the agent fences itself; 0 when it has."""
        with self._lock:
            return max(0.0, self._until - now)

    def _suspend_if_over(self, now: float) -> None:
        if now >= self._until:
            for key in self._held:
                self._held[key] = False

    def _notify_followers(self) -> None:
        for key, notify in self._followers.items():
            notify(self._until if self._held.get(key) else 0.0)

    def _remember(self, key: Key) -> None:
        self._finished[key] = None
        while len(self._finished) > REMEMBERED_MAX:
            self._finished.popitem(last=False)


def fence_s(lease_ms: int) -> float:
    """Seconds from sending a heartbeat until the agent stops, for a lease of `lease_ms`."""
    return lease_ms * FENCE_NUMERATOR / FENCE_DENOMINATOR / 1000
