"""Runs the threads of plain task functions in lockstep with a virtual event loop.

At any moment, either the loop or exactly one thread is running. A thread hands control back when it waits for a future, and the
loop resumes it once the future is done. Runs with threads are therefore deterministic, and virtual time does not advance while a
thread works.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any, Final
from unittest import mock

from tests.replay.virtual_loop import Stuck, VirtualLoop

TURN_S_MAX: Final = 60.0
"""A thread that keeps control for this many real seconds is assumed to be blocked on something other than a future."""


class _Thread(threading.Thread):
    def __init__(self, loop: VirtualLoop, work: Callable[[], None]) -> None:
        super().__init__(name="virtual-thread", daemon=True)
        self._loop, self._work = loop, work
        self._may_run, self._has_paused = threading.Semaphore(0), threading.Semaphore(0)
        self._is_killed = self._has_ended = False
        self.start()
        loop.call_soon(self._resume)

    def run(self) -> None:
        self._may_run.acquire()
        try:
            if not self._is_killed:
                self._work()
        finally:
            self._has_ended = True
            self._has_paused.release()

    def wait_for(self, future: Future[Any]) -> None:
        if not self._is_killed:
            future.add_done_callback(lambda _: self._loop.call_soon(self._resume))
            self._has_paused.release()
            self._may_run.acquire()
        if self._is_killed:
            raise GeneratorExit

    def kill(self) -> None:
        self._is_killed = True
        self._resume()

    def _resume(self) -> None:
        if not self._has_ended:
            self._may_run.release()
            if not self._has_paused.acquire(timeout=TURN_S_MAX):
                self._has_ended = True
                raise Stuck("a thread blocks on something other than a future")


class _Queue:
    """Replaces `queue.SimpleQueue`, which would block a thread without handing control back to the loop."""

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._is_filled: Future[None] = Future()

    def put(self, item: Any) -> None:
        self._items.append(item)
        is_filled, self._is_filled = self._is_filled, Future()
        is_filled.set_result(None)

    def get(self) -> Any:
        if not self._items:
            self._is_filled.result()
        return self._items.popleft()


@contextlib.contextmanager
def threads_in_step(loop: VirtualLoop, module: Any) -> Iterator[None]:
    """Replaces the `_threads` pool of an SDK module with lockstep threads, and unwinds any that remain when the block ends."""
    threads: list[_Thread] = []
    blocking_result = Future.result

    def result(future: Future[Any], timeout: float | None = None) -> Any:
        if isinstance(thread := threading.current_thread(), _Thread) and not future.done():
            thread.wait_for(future)
        return blocking_result(future, timeout)

    starter = SimpleNamespace(put=lambda work: threads.append(_Thread(loop, work)))
    # Idle threads of the real pool change its counters when they exit, so those counters must not be patched and restored. Only
    # earlier releases need that, because they bind their pool at import. No other test uses their pools.
    pool = type(module._threads)("virtual") if hasattr(module, "_start_in_pool") else module._threads
    with (
        mock.patch.object(module, "_threads", pool),
        mock.patch.object(Future, "result", result),
        mock.patch.object(module, "SimpleQueue", _Queue, create=True),
        mock.patch.multiple(pool, _queue=starter, _free=math.inf, _waiting=0),
    ):
        try:
            yield
        finally:
            for thread in threads:
                thread.kill()
