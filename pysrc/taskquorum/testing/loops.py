"""The event loops on which the test tools run task functions."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import os
import selectors
import threading
import time
import weakref
from collections.abc import Coroutine
from typing import Any, Final

from taskquorum.agent.runner import task_factory as exit_guard

_shared: Final = threading.local()


def run_on_shared_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Works like `asyncio.run`, but keeps one loop for each thread, because a module-level client is bound to its first loop."""
    if getattr(_shared, "pid", None) != os.getpid():
        _shared.pid, _shared.runner = os.getpid(), asyncio.Runner(loop_factory=asyncio.new_event_loop)
        weakref.finalize(_shared.runner, _close, _shared.runner.get_loop(), os.getpid())
    runner: asyncio.Runner = _shared.runner
    try:
        return runner.run(work, context=contextvars.copy_context())
    finally:
        if left := asyncio.all_tasks(runner.get_loop()):
            for task in left:
                task.cancel()
            runner.get_loop().run_until_complete(asyncio.gather(*left, return_exceptions=True))


def _close(loop: asyncio.AbstractEventLoop, owner_pid: int) -> None:
    if os.getpid() == owner_pid and not loop.is_running():  # A forked process shares the loop's selector with its parent.
        loop.close()


@functools.cache
def background_loop() -> asyncio.AbstractEventLoop:
    """Returns the event loop that replaces the agent's loop when a test calls the task function itself."""
    loop = asyncio.new_event_loop()
    exit_guard.guard(loop)
    threading.Thread(target=loop.run_forever, name="taskquorum-testing", daemon=True).start()
    return loop


class _IdleSelector(selectors.DefaultSelector):
    idle_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        began = time.monotonic()
        try:
            return super().select(timeout)
        finally:
            # Count at most the timeout, in case a debugger has stopped all threads in the meantime.
            waited_s = time.monotonic() - began
            self.idle_s += waited_s if timeout is None else min(waited_s, timeout + 0.001)


class PatientLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock runs only while the loop is idle, so that no timeout expires at a breakpoint."""

    def __init__(self) -> None:
        self._idle = _IdleSelector()
        self._began = time.monotonic()
        super().__init__(self._idle)

    def time(self) -> float:
        return self._began + self._idle.idle_s
