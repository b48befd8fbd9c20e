"""The load that the client process puts on every system. It reads one request per line, and prints one line of figures."""

from __future__ import annotations

import asyncio
import gc
import json
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

import uvloop

Figures = dict[str, float]
WORKERS: Final = 2
SLOTS: Final = 100
"""Number of tasks that each worker may run at once."""
LANES: Final = 4
"""Number of batches in flight. Each lane submits its next batch when it has all results of the previous one."""
BATCH: Final = 500
CHAIN: Final = 50
FAN: Final = 200
GRAPH_RUNS: Final = 5


class Queue:
    """A client's connection to one system."""

    async def run(self, count: int) -> None:
        """Submits `count` trivial tasks, and returns when all of them have finished."""
        raise NotImplementedError

    async def counters(self) -> Figures:
        """Returns the number of finished tasks that the servers hold as `stored`, and their `flushes` if they report them."""
        raise NotImplementedError

    async def graphs(self) -> Figures:
        """Measures a chain and a fan-out. Returns nothing for a system without dependencies between tasks."""
        return {}


async def median_ms(runs: int, call: Callable[[], Awaitable[object]], seconds_max: float = 3.0) -> float:
    """Returns the median time of `runs` consecutive calls, or of as many as start within `seconds_max`."""
    took: list[float] = []
    end = time.perf_counter() + seconds_max
    while len(took) < runs and (began := time.perf_counter()) < end:
        await call()
        took.append(time.perf_counter() - began)
    return statistics.median(took) * 1_000


async def round_trip(queue: Queue) -> Figures:
    """Measures one task at a time, from its submit until the client knows its outcome."""
    await median_ms(100, lambda: queue.run(1), 0.5)
    return {"round_trip_ms": await median_ms(300, lambda: queue.run(1))}


async def load(queue: Queue, seconds: float, tasks: float = float("inf")) -> Figures:
    """Submits batches until `seconds` have passed or `tasks` are submitted. The time includes waiting for the last results."""
    began = time.perf_counter()
    submitted = 0

    async def lane() -> None:
        nonlocal submitted
        while submitted < tasks and time.perf_counter() - began < seconds:
            submitted += BATCH
            await queue.run(BATCH)

    await asyncio.gather(*(lane() for _ in range(LANES)))
    return {"tasks": submitted, "seconds": time.perf_counter() - began}


def tune_collector() -> None:
    """Spares a process most garbage collections. Every client and every worker calls this when it starts."""
    gc.freeze()
    gc.set_threshold(20_000)


def main(connect: Callable[[str, int], AbstractAsyncContextManager[Queue]], work: Callable[[str], None]) -> None:
    """Runs `worker ADDRESS` or `client ADDRESS STORED`. `connect` sets the system up to keep about STORED finished tasks."""
    role, address, *rest = sys.argv[1:]
    if role == "worker":
        work(address)
    else:
        uvloop.run(_serve(connect(address, int(rest[0]))))


async def _serve(connecting: AbstractAsyncContextManager[Queue]) -> None:
    async with connecting as queue:
        tune_collector()
        requests: dict[str, Callable[..., Awaitable[Figures]]] = {
            "round_trip": lambda: round_trip(queue),
            "load": lambda **limits: load(queue, **limits),
            "graphs": queue.graphs,
            "counters": queue.counters,
        }
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, arguments = json.loads(line)
            print(json.dumps(await requests[name](**arguments)), flush=True)
