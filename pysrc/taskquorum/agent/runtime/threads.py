"""Runs plain functions in daemon threads, which never prevent the process from exiting.

Idle threads are reused, but a call never waits for a busy thread: a new thread is started if none is free. Unlike in the standard
library's thread pool, a function that hangs therefore delays neither other calls nor the process's exit.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

IDLE_S = 10.0
"""A thread exits after it has been idle for this many seconds."""

Work = Callable[[], None]


class Threads:
    """An unbounded pool of daemon threads for blocking functions."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = threading.Lock()
        self._queue: SimpleQueue[Work] = SimpleQueue()
        self._waiting = 0
        """Number of calls in the queue."""
        self._free = 0
        """Number of threads that are available to take a call from the queue. It is never less than `_waiting`."""

    def call(self, work: Work) -> None:
        """Runs `work` in a thread immediately. `work` must not raise."""
        with self._lock:
            self._waiting += 1
            is_short = self._free < self._waiting
            self._free += is_short
        self._queue.put(work)
        if is_short:
            threading.Thread(target=self._run, name=self._name, daemon=True).start()

    def _run(self) -> None:
        while (work := self._next()) is not None:
            work()
            del work  # Release the objects that the call refers to while the thread is idle.
            with self._lock:
                self._free += 1

    def _next(self) -> Work | None:
        while True:
            try:
                work = self._queue.get(timeout=IDLE_S)
            except Empty:
                with self._lock:
                    if self._free > self._waiting:
                        self._free -= 1
                        return None
            else:
                with self._lock:
                    self._waiting -= 1
                    self._free -= 1
                return work
