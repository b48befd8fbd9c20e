"""Keeps an agent's own short-lived objects from triggering Python's garbage collector.

The collector runs whenever the number of objects has grown by a threshold, 2,000 by default. An agent with many slots exceeds
that with every batch of assignments, although reference counting frees those objects a moment later.
"""

from __future__ import annotations

import gc
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

OBJECTS_PER_SLOT: Final = 50
"""Upper bound on the number of objects that the collector counts for an attempt whose function has not started."""
ADDED_MAX: Final = 50_000
"""Limit on the increase of the threshold, which also delays the collection of the task functions' reference cycles."""
_DEFAULT_THRESHOLD: Final = 2_000


@contextmanager
def room_for(slots: int) -> Iterator[None]:
    """Raises the collector's first threshold by the objects of `slots` attempts, until the block exits.

    The threshold applies to the whole process. It is therefore left alone if the program has set it, or if the agent runs beside
    the program in another thread.
    """
    before = gc.get_threshold()[0]
    if before != _DEFAULT_THRESHOLD or threading.current_thread() is not threading.main_thread():
        yield
        return
    raised = before + min(OBJECTS_PER_SLOT * slots, ADDED_MAX)
    gc.set_threshold(raised)
    try:
        yield
    finally:
        if gc.get_threshold()[0] == raised:
            gc.set_threshold(before)
