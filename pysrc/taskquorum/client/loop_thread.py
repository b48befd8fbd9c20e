"""Runs an event loop on a background thread, for the synchronous client.

A call never hangs because of this thread. A forked child starts a new thread. A call raises if the client is closed while it
runs, or if it is made from the loop's own thread, where it would deadlock.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import threading
import weakref
from collections.abc import Callable, Coroutine, Set
from typing import Any, TypeVar

from taskquorum.common.greenlets import keep_loops_apart

T = TypeVar("T")
END_S = 5.0
"""How long `close` waits for the loop's remaining work, and then for its thread."""


class ClosedError(RuntimeError):
    """The client was closed before the call, or during it."""


class LoopThread:
    """An event loop with its own thread, which starts on the first call."""

    def __init__(self, closing: Callable[[], Coroutine[Any, Any, None]], kept: Set[asyncio.Task[None]]) -> None:
        """Prepares the thread without starting it.

        On `close`, all tasks except those in `kept` are cancelled, and then `closing` runs on the loop. Neither argument may
        refer to the client that owns this object, or an unclosed client would never be garbage collected.
        """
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
        """Runs a coroutine on the loop and returns its result. Raises ClosedError after `close`."""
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
                raise ClosedError(
                    "this client was closed during the call. Close it only after all threads have finished using it"
                ) from None
            raise
        finally:
            future.cancel()  # Stops the coroutine if the wait was interrupted. It has no effect on a finished future.

    def _running(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._closed:
                raise ClosedError(
                    "this client is closed. Make the call inside the `with Client() as client:` block, or create a new client"
                )
            if self._loop is None:
                keep_loops_apart()
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=_serve, args=(self._loop,), name="taskquorum-client", daemon=True)
                self._thread.start()
            if self._thread is threading.current_thread():
                raise RuntimeError(
                    "Client was called from its own background thread, which would deadlock. Make the call from another thread"
                )
            return self._loop

    def close(self) -> None:
        """Cancels the work on the loop and stops the thread. Calling it again has no effect."""
        with self._lock:
            closed, self._closed = self._closed, True
            loop = self._loop
            thread = self._thread
        if closed or loop is None or thread is None or not thread.is_alive():
            return
        ended = asyncio.run_coroutine_threadsafe(self._end(), loop)
        if thread is threading.current_thread():  # The garbage collector can call `close` on the loop's own thread.
            ended.add_done_callback(lambda _: loop.stop())
            return
        try:
            ended.result(END_S)
        except concurrent.futures.TimeoutError:
            pass  # The thread is a daemon, so it cannot keep the program from exiting.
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
    """Resets every loop thread in a forked child, where the threads no longer exist and their locks might never be released."""
    for each in list(_ALL):
        each._begin()


if hasattr(os, "register_at_fork"):  # Windows does not fork.
    os.register_at_fork(after_in_child=_after_fork)
