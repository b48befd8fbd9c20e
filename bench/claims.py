"""Measures the rate of plain tasks, and of tasks that take turns on one claim: `python -m bench.claims`.

To compare with another build, pass the path of its Python. The two builds then run in turn.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import subprocess
import sys
import time
from typing import Any, Final

from bench.cluster import WarmCluster
from taskquorum import Agent, AsyncClient, Context, Task

ROUNDS: Final = 6
BATCH_TASKS: Final = 250
CASES: Final = {
    "plain": (Task("plain"), 80),
    "one claim": (Task("plain", writes=["document"]), 3),
    "one claim and a step": (Task("step", writes=["document"]), 2),
    "one claim and a key": (Task("update", writes=["state/count"]), 1),
}
"""The task of each case, and its number of batches."""


async def rates(servers: str) -> dict[str, float]:
    async def plain(_ctx: Context, _data: Any) -> None:
        pass

    async def step(ctx: Context, _data: Any) -> None:
        await ctx.step("work", asyncio.sleep, 0)

    async def update(ctx: Context, _data: Any) -> None:
        await ctx.step("write", client.kv_put, "count", await ctx.read("count") + 1)

    agent = Agent(servers, slots=200)
    for function in (plain, step, update):
        agent.add(function.__name__, function)
    stop = asyncio.Event()
    found = {}
    async with AsyncClient(servers) as client, asyncio.TaskGroup() as group:
        group.create_task(agent.serve(stop))
        await client.kv_put("count", 0)
        for name, (task, batches) in CASES.items():
            await client.submit(task, wait=True, timeout_s=60)
            began = time.monotonic()
            for _ in range(batches):
                submitted = await client.submit_many([task] * BATCH_TASKS)
                assert (await client.wait(submitted[-1].id, timeout_s=60)).succeeded
            found[name] = batches * BATCH_TASKS / (time.monotonic() - began)
        stop.set()
    return found


def compare(other: str) -> None:
    ratios: dict[str, list[float]] = {name: [] for name in CASES}
    for number in range(ROUNDS):
        order = (other, sys.executable) if number % 2 else (sys.executable, other)
        found = {python: json.loads(subprocess.check_output([python, "-m", "bench.claims"], timeout=180)) for python in order}
        for name, values in ratios.items():
            values.append(found[sys.executable][name] / found[other][name])
    for name, values in ratios.items():
        print(f"{name}: {statistics.median(values):.2f} times the other rate ({min(values):.2f} to {max(values):.2f})")


def main() -> None:
    if sys.argv[1:]:
        compare(sys.argv[1])
        return
    with WarmCluster(3) as cluster:
        print(json.dumps(asyncio.run(rates(cluster.leader().url))))


if __name__ == "__main__":
    main()
