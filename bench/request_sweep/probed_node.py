"""Runs `taskquorum` with a timer that records the longest CPU time for which the event loop was blocked.

The value is kept in the file that the variable `SWEEP_PROBE` names, where the sweep reads and resets it.
"""

import asyncio
import mmap
import os
import time
from pathlib import Path

import uvloop

from taskquorum.__main__ import main

TICK_S = 0.004
_new_event_loop = uvloop.new_event_loop


def open_probe(path: Path) -> memoryview[float]:
    """Maps the probe file into memory as a single float, which holds the longest blocking time in seconds."""
    with path.open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("d")


def _probed_loop() -> asyncio.AbstractEventLoop:
    loop, longest = _new_event_loop(), open_probe(Path(os.environ["SWEEP_PROBE"]))

    def tick(before: float) -> None:
        now = time.thread_time()
        longest[0] = max(longest[0], now - before)
        loop.call_later(TICK_S, tick, now)

    loop.call_soon(lambda: tick(time.thread_time()))
    return loop


if __name__ == "__main__":
    uvloop.new_event_loop = _probed_loop  # type: ignore[assignment]
    main()
