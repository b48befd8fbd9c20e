"""An event loop that runs in virtual time and can be stopped abruptly to simulate a killed process."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import heapq
import itertools
import logging
import random
import sys
import warnings
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context
from typing import Any, Final, TypeVar

T = TypeVar("T")

CALLBACKS_MAX: Final = 300_000


class Stuck(Exception):
    """Raised when the loop is deadlocked or runs callbacks endlessly."""


class Halted(Exception):
    """The loop was stopped by `halt`."""


class _Task(asyncio.Task[Any]):
    """A task with a seeded hash. asyncio keeps tasks in sets, whose order would otherwise depend on memory addresses."""

    def __init__(self, coroutine: Any, loop: VirtualLoop, **options: Any) -> None:
        self._hash = loop.chance.getrandbits(30)
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self) -> int:
        return self._hash


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop that jumps to the next timer whenever no callback is ready.

    If `choose` is given, durations are ignored, and that function picks which pending timer fires next.
    """

    _ready: deque[asyncio.Handle]

    def __init__(self, now: float, chance: random.Random, choose: Callable[[int], int] | None = None) -> None:
        super().__init__()
        self.now, self.chance, self._choose = now, chance, choose
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._timer_numbers = itertools.count()
        self._is_halted = False
        self.set_task_factory(lambda loop, coroutine, **options: _Task(coroutine, self, **options))

    def time(self) -> float:
        return self.now

    def call_soon(self, callback: Any, *arguments: Any, context: Context | None = None) -> asyncio.Handle:  # type: ignore[override]
        handle = asyncio.Handle(callback, arguments, self, context)
        self._ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_at(self, when: float, callback: Any, *arguments: Any, context: Context | None = None) -> asyncio.TimerHandle:  # type: ignore[override]
        handle = asyncio.TimerHandle(when, callback, arguments, self, context)
        heapq.heappush(self._timers, (when, next(self._timer_numbers), handle))
        return handle

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Re-raises errors from callbacks, which are bugs. Ignores abandoned tasks and their errors, which programs create on
        purpose.
        """
        if "handle" in context:
            raise context["exception"]

    def halt(self) -> None:
        """Stops the loop immediately. No more callbacks run, even if they are ready."""
        self._is_halted = True

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs the coroutine to completion and abandons all other tasks. Raises Halted or Stuck."""
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            main = self.create_task(coroutine)
            self._turn_until(main)
            return main.result()
        finally:
            asyncio._set_running_loop(outer)
            self.close()

    def _turn_until(self, main: asyncio.Task[Any]) -> None:
        ready, timers, callbacks = self._ready, self._timers, 0
        while not main.done():
            if not ready:
                self._skip_to_timer()
            while timers and timers[0][0] <= self.now:
                ready.append(heapq.heappop(timers)[2])
            callbacks += len(ready)
            if callbacks > CALLBACKS_MAX:
                raise Stuck(f"the loop ran more than {CALLBACKS_MAX} callbacks")
            for _ in range(len(ready)):
                handle = ready.popleft()
                if not handle._cancelled:
                    handle._run()
                    if self._is_halted:
                        raise Halted

    def _skip_to_timer(self) -> None:
        timers = self._timers
        while timers and timers[0][2].cancelled():
            heapq.heappop(timers)
        if not timers:
            raise Stuck("every coroutine waits, and no timer is pending")
        if self._choose is None:
            self.now = max(self.now, timers[0][0])
        elif timers[0][0] > self.now:
            timers[:] = sorted(timer for timer in timers if not timer[2].cancelled())
            self._ready.append(timers.pop(self._choose(len(timers)))[2])


@contextlib.contextmanager
def abandoning_coroutines() -> Iterator[None]:
    """Context manager for runs that leave coroutines unfinished.

    The garbage collector would run their handlers in the middle of a later run, so it is disabled, and the caller collects
    between runs. Warnings from the collector and the SDK about these coroutines are suppressed.
    """
    was_enabled, hook, logging_level = gc.isenabled(), sys.unraisablehook, logging.root.manager.disable
    gc.disable()
    gc.freeze()  # This is not undone, because that would also thaw what tests/conftest.py has frozen.
    logging.disable(logging.CRITICAL)
    sys.unraisablehook = lambda _: None
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            yield
        finally:
            for _ in range(3):  # A finalizer can leave new garbage behind.
                gc.collect()
            sys.unraisablehook = hook
            logging.disable(logging_level)
            if was_enabled:
                gc.enable()
