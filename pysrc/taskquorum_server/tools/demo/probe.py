"""Sends a steady stream of small writes during the demo, to measure write latency and the length of an outage.

Writes are sent at a fixed rate without waiting for earlier responses (an open loop), so an outage delays every write that falls
into it.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

import aiohttp
import orjson

from taskquorum.client.transport import Link
from taskquorum.errors import ProblemError

IN_FLIGHT_MAX = 200
ATTEMPT_S = 8.0
WINDOW_S = 10.0
"""How long completed writes are kept for `first_after`."""


@dataclass(frozen=True, slots=True)
class Written:
    """An acknowledged write, with its times from the monotonic clock."""

    sent_at: float
    done_at: float


class Probe:
    """Sends writes to each server in turn."""

    def __init__(self, servers: Sequence[str], interval_s: float) -> None:
        self._links = [Link(server) for server in servers]
        self._interval_s = interval_s
        self.recent: deque[Written] = deque()
        self.latencies: list[float] = []
        self.refused = 0
        self._accepted = asyncio.Condition()

    async def run(self) -> None:
        """Sends writes until it is cancelled."""
        flying: set[asyncio.Task[None]] = set()
        number = 0
        try:
            while True:
                if len(flying) < IN_FLIGHT_MAX:
                    number += 1
                    task = asyncio.create_task(self._write(self._links[number % len(self._links)], number))
                    flying.add(task)
                    task.add_done_callback(flying.discard)
                await asyncio.sleep(self._interval_s)
        finally:
            for task in flying:
                task.cancel()
            await asyncio.gather(*flying, return_exceptions=True)
            for link in self._links:
                await link.close()

    async def _write(self, link: Link, number: int) -> None:
        body = orjson.dumps({"value": number})
        sent_at = time.monotonic()
        try:
            await link.once("PUT", "/state/demo/probe", body=body, timeout_s=ATTEMPT_S)
        except ProblemError, aiohttp.ClientError, OSError, TimeoutError:
            self.refused += 1
            return
        written = Written(sent_at, time.monotonic())
        self.recent.append(written)
        self.latencies.append(written.done_at - written.sent_at)
        while self.recent[0].done_at < written.done_at - WINDOW_S:
            self.recent.popleft()
        async with self._accepted:
            self._accepted.notify_all()

    async def first_after(self, moment: float, timeout_s: float) -> float | None:
        """Returns the time at which the first write sent after `moment` was accepted, or None on timeout."""

        def accepted() -> list[float]:
            return [write.done_at for write in self.recent if write.sent_at > moment]

        try:
            async with asyncio.timeout(timeout_s):
                async with self._accepted:
                    await self._accepted.wait_for(accepted)
        except TimeoutError:
            return None
        return min(accepted())
