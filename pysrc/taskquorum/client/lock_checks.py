"""Reads a held lock between its renewals, so that its holder notices a takeover.

A read writes nothing to the log. A watch would be quicker, but it needs the scope `read`, which a holder may not have.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import Awaitable, Callable
from typing import Final

from taskquorum.client.transport import Link

INTERVAL_S: Final = 1.0
"""Pause before each check of a lock. A block that ends sooner causes no request."""
CONCURRENT_MAX: Final = 8
"""Maximum number of connections that the checks of one client use."""
CHECKS_PER_S_MAX: Final = 200
"""The rate of requests that all locks of one client share."""

_TURNS: weakref.WeakValueDictionary[tuple[int, int, int], asyncio.Semaphore] = weakref.WeakValueDictionary()
"""The semaphore of each link. It is valid only in one process and on one event loop."""


async def until_taken(link: Link, is_taken: Callable[[], Awaitable[bool]]) -> None:
    """Calls `is_taken` at intervals, and returns when it is true."""
    await asyncio.sleep(INTERVAL_S)
    place = (os.getpid(), id(asyncio.get_running_loop()), id(link))
    turns = _TURNS.setdefault(place, asyncio.Semaphore(CONCURRENT_MAX))
    while True:
        async with turns:
            if await is_taken():
                return
            await asyncio.sleep(CONCURRENT_MAX / CHECKS_PER_S_MAX)
        await asyncio.sleep(INTERVAL_S)
