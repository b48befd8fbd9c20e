"""Measures the calls that a chat product makes on sessions: `python -m bench.chat.conversations [list] [pages] [split]`.

Each figure is a ratio of two alternating measurements on single nodes.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from statistics import median
from typing import Final

from bench.chat.sessions import TEXT, Agents
from bench.cluster import WarmCluster
from bench.processes import cpu_seconds
from taskquorum import AsyncClient, Task
from tests.support.cluster import Cluster

ROUNDS: Final = 5
READS: Final = 1_000
OWN_SESSIONS: Final = 50
SPENDING_TASKS: Final = 100
STEPS: Final = 10

Measure = Callable[[], Awaitable[float]]


async def compare(title: str, base: Measure, other: Measure) -> None:
    pairs = [(await base(), await other()) for _ in range(ROUNDS + 1)]
    first, second = map(median, zip(*pairs[1:], strict=True))
    print(f"{title}: {first:.3f} and {second:.3f}, ratio {second / first:.2f}", flush=True)


async def read_cpu_ms(cluster: Cluster, path: str, query: dict[str, str]) -> float:
    """Returns the node's CPU time for one page of 50 entries."""
    node = [cluster.leader().pid]
    async with AsyncClient(cluster.servers) as client:
        before = cpu_seconds(node)
        for _ in range(READS):
            assert len((await client.link.call("GET", path, params=query)).body["items"]) == OWN_SESSIONS
        return (cpu_seconds(node) - before) * 1000 / READS


async def create_sessions(cluster: Cluster, count: int) -> None:
    names = (f"user-{user}/{chat}" for chat in range(OWN_SESSIONS) for user in range(count // OWN_SESSIONS))
    async with AsyncClient(cluster.servers) as client:

        async def write() -> None:
            for name in names:
                await client.update_session(name, append=[TEXT], title="Where is my parcel?")

        await asyncio.gather(*(write() for _ in range(64)))


async def listing() -> None:
    read = partial(read_cpu_ms, path="/sessions", query={"prefix": "user-20/", "order": "used"})
    with WarmCluster(1) as small, WarmCluster(1) as large:
        await create_sessions(small, 2_000)
        await create_sessions(large, 200_000)
        await compare("CPU ms for a list among 2,000 and 200,000 sessions", partial(read, small), partial(read, large))


async def pages() -> None:
    with WarmCluster(1) as cluster:
        async with AsyncClient(cluster.servers) as client:
            for _ in range(10):
                await client.update_session("long", append=[TEXT] * 1_000)
        newest = partial(read_cpu_ms, cluster, "/sessions/long/items", {"last": "50"})
        oldest = partial(read_cpu_ms, cluster, "/sessions/long/items", {"last": "50", "before": "51"})
        await compare("CPU ms for the newest and the oldest page", newest, oldest)


async def steps_per_second(cluster: Cluster, budget: str) -> float:
    async with AsyncClient(cluster.servers) as client:
        await client.put_budget(budget, {"tokens": 1 << 40}, each={"tokens": 1 << 30}, split=budget == "split")
        began = time.monotonic()
        tasks = await client.submit_many([Task("spend", STEPS, budget=f"{budget}/{one}") for one in range(SPENDING_TASKS)])
        assert all(task.succeeded for task in await client.wait_many([task.id for task in tasks], timeout_s=120))
        return SPENDING_TASKS * STEPS / (time.monotonic() - began)


async def split() -> None:
    with WarmCluster(1) as cluster:
        agents = Agents(cluster)
        agents.start()
        measure = partial(steps_per_second, cluster)
        try:
            await compare("steps a second without and with a split", partial(measure, "whole"), partial(measure, "split"))
        finally:
            agents.stop()


def main() -> None:
    measures = {"list": listing, "pages": pages, "split": split}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"measurements to run, from: {', '.join(measures)}")
    for name in parser.parse_args().names or measures:
        asyncio.run(measures[name]())


if __name__ == "__main__":
    main()
