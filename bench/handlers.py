"""Measures the rate of plain tasks with and without an active handler, in turn: `python -m bench.handlers`."""

from __future__ import annotations

import asyncio
import statistics
import sys
import time
from typing import Any, Final

from bench.cluster import WarmCluster
from taskquorum import Agent, AsyncClient, Context, Task
from tests.support.process import Process

ROUNDS: Final = 12
SUBMITTERS: Final = 4
BATCHES: Final = 10
BATCH: Final = [Task("plain")] * 500


async def nothing(_ctx: Context, _data: Any) -> None:
    pass


async def rate(servers: str, handler: str | None) -> float:
    """The second agent runs in both cases, and only its subscription differs."""

    async def submit() -> None:
        for _ in range(BATCHES):
            await client.wait((await client.submit_many(BATCH))[-1].id, timeout_s=60)

    agent = Agent(servers)
    agent.add(handler or "idle", nothing, on=None if handler is None else ["failed", "question", "budget"])
    stop = asyncio.Event()
    async with AsyncClient(servers) as client, asyncio.TaskGroup() as group:
        group.create_task(agent.serve(stop))
        await client.submit(Task(handler or "idle"), wait=True, timeout_s=60)
        began = time.monotonic()
        await asyncio.gather(*(submit() for _ in range(SUBMITTERS)))
        stop.set()
        return SUBMITTERS * BATCHES * len(BATCH) / (time.monotonic() - began)


def main() -> None:
    if sys.argv[1:]:
        worker = Agent(sys.argv[1], slots=200)
        worker.add("plain", nothing)
        worker.run()
        return
    ratios = []
    with WarmCluster(3) as cluster, Process([sys.executable, "-m", "bench.handlers", cluster.servers]):
        asyncio.run(rate(cluster.servers, None))
        for number in range(ROUNDS):
            name = f"handler-{number}"
            order = (None, name) if number % 2 else (name, None)
            rates = {handler: asyncio.run(rate(cluster.servers, handler)) for handler in order}
            ratios.append(rates[name] / rates[None])
            print(f"tasks a second: {rates[None]:,.0f} without a handler, {rates[name]:,.0f} with one", flush=True)
    print(f"ratio: {statistics.median(ratios):.3f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
