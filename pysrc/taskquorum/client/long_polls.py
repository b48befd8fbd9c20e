"""Limits the connections that a client's waiting calls hold. Calls beyond the limit check at intervals instead."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

HELD_MAX: Final = 256
"""Maximum number of calls that hold a request of their own open."""
CHECKS_PER_S: Final = 200
"""The approximate rate of requests that all further calls share."""
PAUSE_MIN_S: Final = 0.25
PAUSE_MAX_S: Final = 20.0


class LongPolls:
    """Decides whether a call waits on the node or in the client."""

    def __init__(self, sleep: Callable[[float], Awaitable[None]]) -> None:
        self._sleep = sleep
        self._held = 0
        self._pausing = 0

    @property
    def is_full(self) -> bool:
        return self._held >= HELD_MAX

    @asynccontextmanager
    async def turn(self, wait_ms: int, *, is_first: bool, pause_max_s: float = PAUSE_MAX_S) -> AsyncIterator[int]:
        """Yields the time that the request in the block may wait on the node, which is either `wait_ms` or 0.

        A call's first request is never delayed, because its task may have finished or its lock may be free.
        """
        if wait_ms <= 0:
            yield wait_ms
        elif self.is_full:
            if not is_first:
                await self._pause(min(pause_max_s, wait_ms / 1000))
            yield 0
        else:
            self._held += 1
            try:
                yield wait_ms
            finally:
                self._held -= 1

    async def _pause(self, limit_s: float) -> None:
        self._pausing += 1
        try:
            pause_s = max(PAUSE_MIN_S, self._pausing / CHECKS_PER_S)
            await self._sleep(min(pause_s, limit_s))
        finally:
            self._pausing -= 1
