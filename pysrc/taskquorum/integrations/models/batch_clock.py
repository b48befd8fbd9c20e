"""Decides when each of an event loop's streams hands over its batch of text.

The streams take turns in small groups, with a pause after each. A new task needs dozens of iterations of the event loop until its
first token, and gets them in those pauses. An overloaded agent therefore makes longer batches, which cost less for each token.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import islice, takewhile
from typing import Final, Protocol
from weakref import WeakSet, WeakValueDictionary

from taskquorum.agent.for_adapters import batch_s, spawn

STREAMS_MIN: Final = 16
"""With fewer open streams, every token is handled when it arrives."""
GROUP_MAX: Final = 16
"""Maximum number of streams that hand over their text together. They share one request to the cluster."""
PAUSE_S: Final = 0.01
EARLY_S: Final = 0.015
"""Batches are this much shorter than those of other output, to make up for the pauses and for the time that reading takes."""
IDLE_ITERATIONS: Final = 3
"""The number of iterations of the event loop in which bytes get from a socket to their reader."""
ITERATIONS_MAX: Final = 30


class Stream(Protocol):
    """The clock's view of `TextBatches`, which documents the members."""

    @property
    def held_count(self) -> int: ...
    def watch_socket(self, now: float) -> None: ...
    def resume_reading(self) -> None: ...
    def hand_over(self) -> None: ...


class BatchClock:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.open_streams: WeakSet[Stream] = WeakSet()
        """The streams that have passed their first text on."""
        self._began_at: dict[Stream, float] = {}
        """The streams that collect a batch, and since when. The oldest is first."""
        self._ticking: asyncio.Task[None] | None = None

    @property
    def is_busy(self) -> bool:
        return len(self.open_streams) >= STREAMS_MIN

    def add(self, stream: Stream) -> None:
        self._began_at[stream] = self.loop.time()
        if self._ticking is None or self._ticking.done():
            self._ticking = spawn(self.loop, self._tick())

    def remove(self, stream: Stream) -> None:
        self._began_at.pop(stream, None)

    async def _tick(self) -> None:
        while self._began_at:
            await asyncio.sleep(PAUSE_S)
            now = self.loop.time()
            for stream in self._began_at:
                stream.watch_socket(now)
            if group := self._take_group(now):
                await collect(group)
                await asyncio.sleep(0)  # The pause starts after the frameworks have handled the text.

    def _take_group(self, now: float) -> list[Stream]:
        """If the oldest batch is due, returns its stream and those whose batches are at least half as old."""
        period_s = batch_s(len(self.open_streams)) - EARLY_S
        if now - next(iter(self._began_at.values()), now) < period_s:
            return []
        oldest = islice(self._began_at, GROUP_MAX)
        group = list(takewhile(lambda stream: now - self._began_at[stream] >= period_s / 2, oldest))
        for stream in group:
            del self._began_at[stream]
            self._began_at[stream] = now
        return group


async def collect(streams: Sequence[Stream]) -> None:
    """Lets the streams read all text that has arrived, and then hand it over."""
    for stream in streams:
        stream.resume_reading()
    held_count = -1
    idle_count = 0
    for _ in range(ITERATIONS_MAX):
        await asyncio.sleep(0)
        earlier_count = held_count
        held_count = sum([stream.held_count for stream in streams])
        idle_count = idle_count + 1 if held_count == earlier_count else 0
        if idle_count == IDLE_ITERATIONS:
            break
    for stream in streams:
        stream.hand_over()


_of_loop: Final[WeakValueDictionary[asyncio.AbstractEventLoop, BatchClock]] = WeakValueDictionary()


def batch_clock(loop: asyncio.AbstractEventLoop) -> BatchClock:
    return _of_loop.setdefault(loop, BatchClock(loop))
