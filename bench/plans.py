"""Measures how the CPU time of an awaited plan grows with its size, on one node with an agent in this process.

    python -m bench.plans [--sizes 100,1000] [--rounds 5]

Each task has data that is checked against a schema, a claim, a level and up to two dependencies. The sizes run in turn.
"""

import argparse
import os
import statistics
import time
from dataclasses import dataclass
from typing import Any

from bench.processes import cpu_seconds
from taskquorum import Agent, Context, Dag, Task
from taskquorum.testing import LocalCluster

WIDTH = 10
TASKS_PER_SAMPLE = 2_000
"""A sample repeats its plan until it has run this many tasks, because CPU time is counted in steps of 10 ms."""


@dataclass
class File:
    path: str


async def port(ctx: Context, file: File) -> str:
    return file.path


def plan_of(size: int) -> list[dict[str, Any]]:
    return [
        {
            "name": f"t{number}",
            "task_type": "port",
            "data": {"path": f"{number}.py"},
            "capabilities": {"python": 0.5},
            "writes": [f"src/{number}.py"],
            "dependencies": [f"t{earlier}" for earlier in (number - WIDTH, number - WIDTH - 1) if earlier >= 0],
        }
        for number in range(size)
    ]


async def migrate(ctx: Context, size: int) -> Any:
    types = await ctx.task_types(["port"])
    plan = await ctx.step("plan", plan_of, size)
    return await ctx.call(Dag.from_plan(plan, types=types, max_tasks=size))


def cpu_ms_per_plan(cluster: LocalCluster, size: int) -> float:
    repeats = max(1, TASKS_PER_SAMPLE // size)
    before = cpu_seconds([os.getpid()])
    for _ in range(repeats):
        job = cluster.client.submit(Task("migrate", size), wait=True)
        assert job.succeeded, job.error
    return 1000 * (cpu_seconds([os.getpid()]) - before) / repeats


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", type=lambda text: [int(size) for size in text.split(",")], default=[100, 1_000])
    parser.add_argument("--rounds", type=int, default=5)
    given = parser.parse_args()
    with LocalCluster() as cluster:
        agent = Agent(cluster.url, slots=WIDTH, capabilities={"python": 0.9})
        agent.add("migrate", migrate)
        agent.add("port", port, publish=True)
        cluster.start_agent(agent)
        time.sleep(1)
        cpu_ms_per_plan(cluster, given.sizes[0])
        rounds = [[cpu_ms_per_plan(cluster, size) for size in given.sizes] for _ in range(given.rounds)]
    for position, size in enumerate(given.sizes):
        cpu_ms = statistics.median(sample[position] for sample in rounds)
        ratio = statistics.median(sample[position] / sample[0] for sample in rounds)
        print(f"{size:,} tasks: {cpu_ms:.0f} ms of CPU time in the node and the agent, {ratio:.1f} × the first size")


if __name__ == "__main__":
    main()
