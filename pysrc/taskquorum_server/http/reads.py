"""Runs reads of the state so that a long one does not block the event loop.

Nearly all reads touch a few rows, and a thread would only slow them down. So a read starts on the loop with a small allowance of
rows. If it needs more, it is abandoned and repeated on a worker thread, where the native code runs without the GIL.
"""

from __future__ import annotations

from asyncio import Future, Semaphore, get_running_loop
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from weakref import WeakValueDictionary

from taskquorum_server._native import LongRead, limit_reads
from taskquorum_server.http.caller import Caller, until
from taskquorum_server.node.node import guarded
from taskquorum_server.process import turns

LOOP_ROWS_MAX: Final = 2_000
"""Maximum number of rows that one read may touch on the event loop. Every 2 KiB of a value counts as one row."""
THREADS: Final = 2
_turns: Final[WeakValueDictionary[object, Semaphore]] = WeakValueDictionary()
"""Each tenant's further reads wait here, so that they do not fill the pool's queue ahead of other tenants."""
_WORKERS: Final = ThreadPoolExecutor(THREADS, "taskquorum-reads")
"""Thread pool for long reads. It has few threads, which also limits the memory that such reads use at once."""


def run[T](call: Caller, read: Callable[[], T], then: Callable[[T], None]) -> None:
    """Calls `read`, then calls `then` with its result on the event loop.

    `read` may be called twice, and on another thread. It must have no side effects and use only the native node and its own
    arguments. An exception that it raises on the other thread becomes the error response.
    """
    limit_reads(LOOP_ROWS_MAX)
    try:
        found = read()
    except LongRead:
        _run_on_worker(call, read, then)
        return
    finally:
        limit_reads(None)
    then(found)


async def result[T](caller: Caller, read: Callable[[], T], *, is_long: bool = False) -> T:
    """Works like `run` inside an operation, and returns the result of `read`. With `is_long`, it starts on a worker thread."""
    found: T = await until(lambda then: (_run_on_worker if is_long else run)(caller, read, then))
    return found


def in_turns[T](read: Callable[[], T]) -> T:
    """Runs a read that is known to be slow.

    Inside a large request (see `turns.py`), the request is suspended while a worker thread does the read. Otherwise the read runs
    directly.
    """
    if not turns.is_active():
        return read()
    future = get_running_loop().run_in_executor(_WORKERS, read)
    turns.wait(lambda resume: future.add_done_callback(lambda _: resume()))
    return future.result()


def _run_on_worker[T](call: Caller, read: Callable[[], T], then: Callable[[T], None]) -> None:
    def finish(done: Future[T]) -> None:
        if not done.cancelled():
            call.on_gone = None
            guarded(lambda: then(done.result()), call.fail)

    def drop() -> None:
        """Cancels a read that has not started when its client disconnects, so that retries do not pile up."""
        future.cancel()
        call.abandon()

    async def in_turn() -> T:
        async with _turns.setdefault((call.loop, call.tenant), Semaphore(THREADS)):
            return await call.loop.run_in_executor(_WORKERS, read)

    future = call.loop.create_task(in_turn())
    future.add_done_callback(finish)
    call.on_gone = drop
