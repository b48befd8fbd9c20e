"""Measures the leader's CPU time for one update of a stream, with 1,000 streams: `python -m bench.chat.updates`.

The readers are spread over three nodes, and the agent writes through a follower. Each task emits once a second.
"""

from __future__ import annotations

import asyncio
import logging
import statistics
from typing import Final

import uvloop

from bench.cluster import WarmCluster
from bench.figures.results import publish
from bench.processes import cpu_seconds
from bench.streams import follow
from taskquorum import Agent, AsyncClient, Context, Task
from taskquorum_server.process.file_limits import raise_limit
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

STREAMS: Final = 1_000
ROUNDS: Final = 3
ROUND_S: Final = 6


async def speak(ctx: Context, position: int) -> None:
    await asyncio.sleep(position / STREAMS)
    for _ in range((ROUNDS + 2) * ROUND_S):
        ctx.emit("ten tokens of a reply " * 2)
        await asyncio.sleep(1)


def knows_addresses(node: Node) -> bool:
    return all(member["http_address"] for member in node.call("GET", "/cluster/status").body["nodes"])


async def measure(cluster: Cluster) -> list[float]:
    leader = cluster.leader()
    assert leader.process is not None
    pids = [leader.process.pid]
    count = 0

    async def read(reader: asyncio.StreamReader) -> None:
        nonlocal count
        while True:
            await reader.readuntil(b"event: text")
            count += 1

    async with AsyncClient(leader.url) as client:
        tasks = await client.submit_many([Task("speak", position) for position in range(STREAMS)])
    until(lambda: all(map(knows_addresses, cluster.alive)), "the nodes can reach the leader")
    streams = [await follow(cluster.alive[position % 3], task.id) for position, task in enumerate(tasks)]
    agent = Agent(next(node.url for node in cluster.alive if node is not leader), slots=STREAMS, drain_grace_s=0)
    agent.task(speak)
    stop = asyncio.Event()
    costs_us = []
    async with asyncio.timeout(300), asyncio.TaskGroup() as group:
        group.create_task(agent.serve(stop))
        readers = [group.create_task(read(reader)) for reader, _ in streams]
        await asyncio.sleep(ROUND_S)
        for _ in range(ROUNDS):
            count = 0
            before_s = cpu_seconds(pids)
            await asyncio.sleep(ROUND_S)
            costs_us.append(1e6 * (cpu_seconds(pids) - before_s) / count)
        for reading in readers:
            reading.cancel()
        stop.set()
    return costs_us


def main() -> None:
    raise_limit()
    logging.disable(logging.WARNING)  # The agent reports each task that it stops at the end.
    with WarmCluster(3) as cluster:
        costs_us = uvloop.run(measure(cluster))
    publish(update_us=costs_us)
    print(f"µs of the leader's CPU for an update: {statistics.median(costs_us):.0f} ({min(costs_us):.0f} to {max(costs_us):.0f})")


if __name__ == "__main__":
    main()
