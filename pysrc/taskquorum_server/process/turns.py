"""Runs long work on the event loop in short turns, so that other requests are served in between.

The work is ordinary synchronous code that runs in a greenlet on the loop's thread. It only yields where it calls `pause` or
iterates over `paced`, so it needs no locks. Both do nothing outside such a greenlet, so small requests can share the same code.

A single call into C cannot be interrupted. Code that passes client input to such a call must limit its size.
"""

from __future__ import annotations

import logging
from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from time import monotonic
from typing import Final, Protocol

from greenlet import getcurrent, greenlet

LOG = logging.getLogger("taskquorum.api")

TURN_S: Final = 0.005
"""Length of a turn. After this time, the work yields to the event loop at its next `pause`."""
SPARE_MAX: Final = 4
"""Number of finished greenlets that are kept for later work."""
RUN_ITEMS: Final = 64
"""Number of items that `paced_runs` yields at a time."""


class Owner(Protocol):
    """The request on whose behalf the work runs."""

    def reserve(self, memory_bytes: int) -> None:
        """Waits until the request may use `memory_bytes` of additional memory."""

    def on_work_ended(self) -> None:
        """Called whenever a piece of the request's work finishes, so that the request can release its reserved memory."""


class Turns:
    """Schedules work round-robin, running one turn per iteration of the event loop."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._ready: deque[_Work] = deque()
        self.spare: list[_Work] = []

    def start(self, function: Callable[[], object], owner: Owner | None = None) -> None:
        """Runs a function in turns. The first turn begins at once unless other work is waiting.

        The function must handle its own errors. An exception that escapes is only logged.
        """
        work = self.spare.pop() if self.spare else _Work(self)
        work.function = function
        work.owner = owner
        if self._ready:
            self.resume(work)
        else:
            work.take_turn()

    def resume(self, work: _Work) -> None:
        """Queues work for its next turn."""
        if not self._ready:
            self._loop.call_soon(self._next_turn)
        self._ready.append(work)

    def _next_turn(self) -> None:
        work = self._ready.popleft()
        if self._ready:
            self._loop.call_soon(self._next_turn)
        work.take_turn()


class _Work(greenlet):
    """A reusable greenlet that runs one function after another. Creating a new one each time would map and unmap memory."""

    def __init__(self, turns: Turns) -> None:
        super().__init__(self._serve)
        self.turns = turns
        self.function: Callable[[], object] | None = None
        self.owner: Owner | None = None
        self.turn_ends = 0.0

    def _serve(self) -> None:
        while self.function is not None:
            try:
                self.function()
            except Exception:
                LOG.exception("internal error: processing a large request failed; please report this bug")
            self.function = None
            if len(self.turns.spare) < SPARE_MAX:
                self.give_way()

    def take_turn(self) -> None:
        self.parent = getcurrent()
        self.turn_ends = monotonic() + TURN_S
        self.switch()
        if self.function is None:
            owner, self.owner = self.owner, None
            if not self.dead:
                self.turns.spare.append(self)
            if owner is not None:
                owner.on_work_ended()

    def give_way(self) -> None:
        assert self.parent is not None
        self.parent.switch()


def pause() -> None:
    """Yields to the event loop if the current turn is over. Shared state may have changed when this returns."""
    work = getcurrent()
    if type(work) is _Work and monotonic() >= work.turn_ends:
        work.turns.resume(work)
        work.give_way()


def paced[T](items: Iterable[T]) -> Iterable[T]:
    """Iterates over the items, calling `pause` before each one."""
    work = getcurrent()
    return _paced(items, work) if type(work) is _Work else items


def _paced[T](items: Iterable[T], work: _Work) -> Iterator[T]:
    for item in items:
        if monotonic() >= work.turn_ends:
            pause()
        yield item


def paced_runs[T](items: Sequence[T]) -> Iterable[Sequence[T]]:
    """Iterates over consecutive slices of the items, calling `pause` before each one.

    It suits work that costs little more for each item than `paced` would spend on reading the clock.
    """
    if len(items) <= RUN_ITEMS:
        return paced((items,) if items else ())
    return paced(items[first : first + RUN_ITEMS] for first in range(0, len(items), RUN_ITEMS))


def is_active() -> bool:
    """Returns whether the caller is running inside work started by `Turns.start`."""
    return type(getcurrent()) is _Work


def continued(callback: Callable[..., object]) -> Callable[..., None]:
    """Wraps a callback so that it too runs in short turns, as part of the caller's request. Requires `is_active()`."""
    work = getcurrent()
    assert isinstance(work, _Work)
    turns = work.turns
    owner = work.owner
    return lambda *arguments: turns.start(partial(callback, *arguments), owner)


def wait(subscribe: Callable[[Callable[[], None]], object]) -> None:
    """Suspends the caller until the callback that is passed to `subscribe` has been called. Requires `is_active()`."""
    work = getcurrent()
    assert isinstance(work, _Work)
    subscribe(partial(work.turns.resume, work))
    work.give_way()


def reserve(memory_bytes: int) -> None:
    """Reserves memory that the current request is about to use, waiting until the node has that much available."""
    work = getcurrent()
    if type(work) is _Work and work.owner is not None:
        work.owner.reserve(memory_bytes)
