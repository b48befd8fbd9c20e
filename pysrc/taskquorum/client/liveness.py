"""Distinguishes a frozen node from one that has nothing to report, while long polls or streams are open on it.

Time is counted in ticks of the event loop's timer, so a period in which the client itself was blocked counts as one tick.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

TICK_S: Final = 0.5
PROBE_TICKS: Final = 8
"""Number of ticks without a response after which the node is probed."""
FROZEN_TICKS: Final = 18
"""Number of ticks without a response, even to the probe, after which the node counts as frozen."""


class Liveness:
    """Watches one server from one event loop, and expires the timeouts in `waits` if the server freezes."""

    def __init__(self, probe: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """`probe` sends a request, and returns when that request has ended in any way."""
        self.loop = asyncio.get_running_loop()
        self.waits: set[asyncio.Timeout] = set()
        self._probe = probe
        self._probing: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._silent_ticks = 0

    def start(self) -> None:
        """Watches the server until `waits` is empty."""
        if self._timer is None:
            self._timer = self.loop.call_later(TICK_S, self._tick, context=contextvars.Context())

    def reset(self) -> None:
        """Ends the current period of silence, and its probe."""
        self._silent_ticks = 0
        if self._probing is not None:
            self._probing.cancel()
            self._probing = None

    def _tick(self) -> None:
        self._timer = None
        if not self.waits:
            self.reset()
            return
        if self._probing is not None and self._probing.done():
            self.reset()
        self._silent_ticks += 1
        if self._silent_ticks == PROBE_TICKS:
            self._probing = self.loop.create_task(self._probe())
        elif self._silent_ticks == FROZEN_TICKS:
            expire(self.waits)
            self.reset()
        self.start()


def expire(waits: Iterable[asyncio.Timeout]) -> None:
    """Raises TimeoutError in the block of each timeout."""
    now = asyncio.get_running_loop().time()
    for wait in waits:
        if not wait.expired():
            wait.reschedule(now)
