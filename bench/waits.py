"""Measures how open waits affect the submits of the same client: `python -m bench.waits [--waits 2000] [--rounds 3]`."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import time
from statistics import median
from typing import Final

from bench.cluster import WarmCluster
from taskquorum import AsyncClient, Task

SUBMITS: Final = 200
ARRIVAL_S: Final = 0.002
"""The time between the starts of two waits. The users of a web application do not arrive together either."""


async def submit_ms(client: AsyncClient) -> float:
    """Returns the median time of consecutive submits."""
    times = []
    for _ in range(SUBMITS):
        began = time.perf_counter()
        await client.submit(Task("unserved"))
        times.append(time.perf_counter() - began)
    return median(times) * 1000


async def measure(servers: str, count: int) -> dict[str, float]:
    async with AsyncClient(servers) as client:
        tasks = await client.submit_many([Task("unserved")] * count)
        await submit_ms(client)  # Warms up the client and the node.
        idle_ms = await submit_ms(client)
        waits = []
        for task in tasks:
            waits.append(asyncio.create_task(client.wait(task.id)))
            await asyncio.sleep(ARRIVAL_S)
        waiting_ms = await submit_ms(client)
        open_files = len(os.listdir("/dev/fd"))
        assert not any(wait.done() for wait in waits), "a wait ended although its task has not run"
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)
    return {"idle_ms": idle_ms, "waiting_ms": waiting_ms, "ratio": waiting_ms / idle_ms, "open_files": open_files}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waits", type=int, default=2_000, help="number of open waits")
    parser.add_argument("--rounds", type=int, default=3, help="number of measurements, whose medians are printed")
    options = parser.parse_args()
    with WarmCluster(3) as cluster:
        rounds = [asyncio.run(measure(cluster.servers, options.waits)) for _ in range(options.rounds)]
    print(json.dumps({name: round(median(figures[name] for figures in rounds), 2) for name in rounds[0]}))


if __name__ == "__main__":
    main()
