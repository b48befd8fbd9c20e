"""Runs 101 complete nodes on this machine, and checks that they agree on every task."""

from __future__ import annotations

import asyncio
import sys
from typing import Final

import psutil

from bench import observers
from bench.agreement import Agreement, compare, task_ids
from bench.targets import table
from bench.targets.table import Chart, Result
from loadtest.summary import TASKS_PER_MINUTE_MIN
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

TARGETS: Final = (table.SCALE,)
OBSERVERS: Final = 96
MEMORY_BYTES: Final = 8 << 30
RATES_PER_S: Final = (20, TASKS_PER_MINUTE_MIN / 60)
SECONDS: Final = 10


def measure() -> list[Result]:
    free_bytes = psutil.virtual_memory().available
    if sys.platform != "linux":
        return [Result(table.SCALE, None, "the measurement needs Linux")]
    if free_bytes < MEMORY_BYTES:
        return [
            Result(table.SCALE, None, f"101 nodes need {MEMORY_BYTES >> 30} GiB of free memory, but {free_bytes >> 30} are free")
        ]
    with observers.large_cluster(OBSERVERS) as (cluster, others):
        rounds = [asyncio.run(observers.measure(cluster, others, rate, SECONDS)) for rate in RATES_PER_S]
        found = asyncio.run(_compare_all(cluster, others))
    lags_ms = {f"{one.completed_per_s:.0f} tasks/s": one.lag_p99_ms or 0 for one in rounds}
    lags = " and ".join(f"{lag_ms:.0f} ms at {rate}" for rate, lag_ms in lags_ms.items())
    agreeing = found.nodes - len(found.lacking) - len(found.silent)
    chart = Chart("101 nodes: p99 lag of the slowest node, ms", lags_ms)
    return [
        Result(table.SCALE, agreeing, f"{found}. The slowest one's p99 lag is {lags}", has_failed=not found.tasks, charts=[chart])
    ]


async def _compare_all(cluster: Cluster, others: list[Node]) -> Agreement:
    """Compares the nodes, while an agent completes any tasks that are left."""
    leader = cluster.leader()
    submitted = until(lambda: task_ids(leader, "task_type=bench"), "the leader lists its tasks")
    async with observers.working([leader]):
        return await asyncio.to_thread(compare, [*cluster.alive, *others], submitted)
