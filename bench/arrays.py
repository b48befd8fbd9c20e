"""Passes 30 MB from a child to its parent, as an array and as a file: `python -m bench.arrays`.

The two kinds take turns on three nodes, and each round has new content.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from typing import Final

import numpy as np

from bench.cluster import WarmCluster
from taskquorum import Agent, AsyncClient, Blob, Context, Task

ITEMS: Final = 7_500_000
ROUNDS: Final = 9


async def array(_ctx: Context, number: int) -> np.ndarray:
    return np.full(ITEMS, number, np.float32)


async def file(ctx: Context, number: int) -> Blob:
    return await ctx.upload_blob(np.full(ITEMS, -number, np.float32).tobytes())


async def with_array(ctx: Context, number: int) -> int:
    return (await ctx.call(Task("array", number), returns=np.ndarray)).nbytes


async def with_file(ctx: Context, number: int) -> int:
    return len(await ctx.read_blob(await ctx.call(Task("file", number), returns=Blob)))


async def measure(servers: str) -> None:
    agent = Agent(servers, slots=2, typed=True)
    for function in (array, file, with_array, with_file):
        agent.add(function.__name__, function)
    stop = asyncio.Event()
    serving = asyncio.create_task(agent.serve(stop))
    times_ms: dict[str, list[float]] = {"with_array": [], "with_file": []}
    async with AsyncClient(servers) as client:
        for number in range(1, ROUNDS + 1):
            for kind, times in times_ms.items():
                began = time.monotonic()
                state = await client.submit(Task(kind, number), wait=True, timeout_s=60)
                assert state.result == 4 * ITEMS, state.raw
                times.append(1e3 * (time.monotonic() - began))
    stop.set()
    await serving
    array_ms, file_ms = map(statistics.median, times_ms.values())
    print(f"median of {ROUNDS}: an array takes {array_ms:.0f} ms, {array_ms / file_ms:.2f} times a file ({file_ms:.0f} ms)")


if __name__ == "__main__":
    with WarmCluster(3) as cluster:
        asyncio.run(measure(cluster.servers))
