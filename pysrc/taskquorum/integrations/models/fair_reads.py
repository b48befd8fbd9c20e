"""Keeps the iterations of a busy event loop short, by letting only a few pieces of models' streams through in each.

A new task needs dozens of iterations until its first token, while a running stream needs one for any number of tokens. If every
stream ran in every iteration, an overloaded agent would delay first tokens by seconds. A waiting stream loses nothing, because
its bytes stay in its connection. If other work makes the iterations long anyway, the streams get more room, so that they keep up.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from time import monotonic
from typing import Final
from weakref import WeakValueDictionary

FREE_PIECES: Final = 8
"""So many pieces at the start of a stream never wait. They contain its first token."""
PIECES_MAX: Final = 16
"""The number of other pieces that one iteration processes if the loop has little else to do."""
OTHER_WORK_S: Final = 0.002
"""A longer gap between two pieces was caused by other work."""
PIECES_PER_S: Final = 3_000
"""Streams fall behind while other work blocks the event loop. For each second of that, they may read this many extra pieces."""


class FairReads:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._count = 0
        self._room = PIECES_MAX
        self._seen_at = 0.0
        self._other_work_s = 0.0
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._context = contextvars.Context()

    def admit(self) -> asyncio.Future[None] | None:
        """Counts a piece. Returns a future to await first if this iteration has no room for it."""
        if self._count == 0:
            self._loop.call_soon(self._renew, context=self._context)
            self._seen_at = monotonic()
        else:
            self._note_gap()
        self._count += 1
        if self._count <= self._room:
            return None
        admission = self._loop.create_future()
        self._waiting.append(admission)
        return admission

    def _note_gap(self) -> None:
        now = monotonic()
        if now - self._seen_at > OTHER_WORK_S:
            self._other_work_s += now - self._seen_at
        self._seen_at = now

    def _renew(self) -> None:
        self._note_gap()
        self._room = PIECES_MAX + int(self._other_work_s * PIECES_PER_S)
        self._count = 0
        self._other_work_s = 0.0
        # A stream that has waited has several pieces by now.
        while self._waiting and self._count < self._room // PIECES_MAX:
            admission = self._waiting.popleft()
            if not admission.done():
                admission.set_result(None)
                self.admit()


_of_loop: Final[WeakValueDictionary[asyncio.AbstractEventLoop, FairReads]] = WeakValueDictionary()


def fair_reads(loop: asyncio.AbstractEventLoop) -> FairReads:
    return _of_loop.setdefault(loop, FairReads(loop))
