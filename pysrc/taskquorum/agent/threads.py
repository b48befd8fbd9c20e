"""Plain functions in threads that end with the process, whatever they do.

A thread that has ended one call takes the next, but no call depends on one that is busy: for each that waits there is a free
thread, or a new one. So a function that hangs holds up no other, and no exit, as it would in a pool of the standard library.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue

IDLE_S = 10.0
"""A thread that has had nothing to do for so long ends."""

Work = Callable[[], None]


class Threads:
    """Threads for functions that block."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = threading.Lock()
        self._queue: SimpleQueue[Work] = SimpleQueue()
        self._waiting = 0
        """Calls in the queue."""
        self._free = 0
        """Threads that will look into the queue before they run anything else: never fewer than calls that wait."""

    def call(self, work: Work) -> None:
        """Runs `work`, which raises nothing, in a thread at once."""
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
            del work  # What it holds must not live on while the thread waits.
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
