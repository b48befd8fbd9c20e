"""An event loop on a thread of its own, for programs that have none.

What always holds: a call ends. In a child process after a fork, where the thread does not exist, a new one is made; a call that a
`close` overtakes raises, and so does one from the loop's own thread, which would wait for itself.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Set
from typing import Any, TypeVar

T = TypeVar("T")
END_S = 5.0
"""Longest time for the work of a loop that is closed to end."""


class ClosedError(RuntimeError):
    """The client was closed before the call, or during it."""


class LoopThread:
    """Begun by the first call."""

    def __init__(self, closing: Callable[[], Coroutine[Any, Any, None]], kept: Set[asyncio.Task[None]]) -> None:
        """`closing` ends, on the loop, what was opened there, and the tasks in `kept`: all others are cancelled before. Neither
        may refer to the owner of this: that is how an owner who closes nothing is noticed."""
        self._closing = closing
        self._kept = kept
        self._closed = False
        self._begin()
        _ALL.add(self)

    def _begin(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs it on the loop and waits for it. Raises ClosedError once this is closed."""
        try:
            loop = self._running()
        except RuntimeError:
            work.close()
            raise
        future = asyncio.run_coroutine_threadsafe(work, loop)
        try:
            return future.result()
        except concurrent.futures.CancelledError:
            if self._closed:
                raise ClosedError("this client was closed during the call") from None
            raise
        finally:
            future.cancel()  # Changes nothing once it is done; otherwise the wait was interrupted.

    def _running(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._closed:
                raise ClosedError("this client is closed")
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=_serve, args=(self._loop,), name="taskquorum-client", daemon=True)
                self._thread.start()
            if self._thread is threading.current_thread():
                raise RuntimeError("a call from the client's own thread would wait for itself: use another thread")
            return self._loop

    def close(self) -> None:
        """Ends what runs on the loop, then the thread. Calling it again does nothing."""
        with self._lock:
            closed, self._closed = self._closed, True
            loop, thread = self._loop, self._thread
        if closed or loop is None or thread is None or not thread.is_alive():
            return
        ended = asyncio.run_coroutine_threadsafe(self._end(), loop)
        if thread is threading.current_thread():  # The collector may run anywhere.
            ended.add_done_callback(lambda _: loop.stop())
            return
        try:
            ended.result(END_S)
        except concurrent.futures.TimeoutError:
            pass  # The thread is a daemon: a program that ends does not wait for it.
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join(END_S)

    async def _end(self) -> None:
        work = asyncio.all_tasks() - {asyncio.current_task()} - self._kept
        for task in work:
            task.cancel()
        if work:
            await asyncio.wait(work, timeout=END_S / 2)
        await self._closing()


_ALL: weakref.WeakSet[LoopThread] = weakref.WeakSet()


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    loop.run_forever()
    loop.close()


def _after_fork() -> None:
    """No other thread has come along, and a lock that one of them held would be held for ever."""
    for each in list(_ALL):
        each._begin()


if hasattr(os, "register_at_fork"):  # Windows does not fork.
    os.register_at_fork(after_in_child=_after_fork)
