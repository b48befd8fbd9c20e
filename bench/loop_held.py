"""Measures how long the policy thread blocks the event loop: `python -m bench.loop_held [--rate N] [--agents N] [--seconds S]`.

The main thread runs uvloop callbacks back to back, like a server under load, while the real scheduling policy places tasks on
another thread. The gap between two callbacks is the time for which the loop was blocked. The measurement is repeated with a
thread that only sleeps, which shows how much of the delay the machine causes. The target is that no gap exceeds 1 ms.
"""

import argparse
import asyncio
import json
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import numpy as np
import uvloop

from bench.scheduling.engine import Told, agent_told, class_told
from taskquorum_server.main import SWITCH_INTERVAL_S
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.runner import run_policy
from taskquorum_server.scheduling.warmup import warm

RUNNING = 100
"""Number of tasks that are in the scheduler at the same time."""
BOUNDS_MS = (0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)


class Changes:
    """A `feed.Feed` that delivers precomputed batches of one task each, at `rate` batches per second."""

    def __init__(self, agents: int, rate: float, seconds: float) -> None:
        count = int(rate * seconds)
        told = [agent_told(number, slots=4, node_id=f"n{number % 3}") for number in range(agents)]
        first = Told(reset=True, agents=json.dumps(told).encode(), classes=json.dumps([class_told(0)]).encode())
        first.seal()
        self._batches = [first]
        for number in range(count):
            batch = Told()
            batch.rows.append((col.OP_READY, number, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0))
            if number >= RUNNING:
                batch.rows.append((col.OP_GONE, number - RUNNING, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0))
            batch.seal()
            self._batches.append(batch)
        self._next = 0
        self._pause_s = 1.0 / rate
        self._due = time.monotonic()
        self.proposed = 0

    def policy_wait(self, timeout_ms: int) -> Told | None:
        """Waits until the next batch is due and returns it. Returns None after the last batch."""
        if timeout_ms == 0 or self._next == len(self._batches):
            time.sleep(min(timeout_ms, 10) / 1000)
            return None
        self._due += self._pause_s
        time.sleep(max(0.0, self._due - time.monotonic()))
        self._next += 1
        return self._batches[self._next - 1]

    def policy_assign(self, term: int, task_ids: bytes, *columns: bytes) -> None:
        """Counts the placed tasks."""
        self.proposed += len(task_ids) // 16


def held_ms(beside: Callable[[threading.Event], Any], seconds: float) -> np.ndarray[Any, Any]:
    """Returns the gaps between the callbacks of a busy event loop, in milliseconds, while `beside` runs in another thread."""
    stop = threading.Event()
    gaps: list[float] = []

    async def spin() -> None:
        loop, done = asyncio.get_running_loop(), asyncio.Event()
        until = time.perf_counter() + seconds
        last = time.perf_counter()

        def turn() -> None:
            nonlocal last
            now = time.perf_counter()
            gaps.append(now - last)
            last = now
            if now < until:
                loop.call_soon(turn)
            else:
                done.set()

        loop.call_soon(turn)
        await done.wait()

    thread = threading.Thread(target=beside, args=(stop,))
    thread.start()
    try:
        uvloop.run(spin())
    finally:
        stop.set()
        thread.join()
    return np.array(gaps) * 1000


def told(name: str, gaps: np.ndarray[Any, Any]) -> None:
    """Prints a histogram of the gaps."""
    bounds = np.histogram(gaps, (0.0, *BOUNDS_MS, np.inf))[0]
    names = [f"≤ {bound:g}" for bound in BOUNDS_MS] + [f"> {BOUNDS_MS[-1]:g}"]
    row = ", ".join(f"{name} ms: {count}" for name, count in zip(names, bounds.tolist(), strict=True))
    print(f"{name}: longest {gaps.max():.2f} ms, {int((gaps > 1).sum())} above 1 ms; {row}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=float, default=1000, help="tasks per second")
    parser.add_argument("--agents", type=int, default=200)
    parser.add_argument("--seconds", type=float, default=10)
    given = parser.parse_args()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    warm()
    told("without a policy", held_ms(lambda stop: stop.wait(), given.seconds))
    feed = Changes(given.agents, given.rate, 2 * given.seconds)
    told("with the policy ", held_ms(lambda stop: run_policy(feed, stop, busy=BlockingIOError), given.seconds))
    print(f"placed {feed.proposed} tasks in {given.seconds:g} s")


if __name__ == "__main__":
    main()
