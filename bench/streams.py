"""Measures open streams of waiting tasks on three real nodes with default limits: `python -m bench.streams [--streams 10000]`.

Each stream follows a task of its own and includes its descendants, as the chat adapters do. All streams belong to one tenant,
come from one address, and are spread evenly over the nodes. The run fails unless each stream reports its task's wait and, after
the task has been cancelled, its end.
"""

from __future__ import annotations

import argparse
import asyncio
import json
from typing import Final
from urllib.parse import urlsplit

import uvloop

from bench.cluster import WarmCluster
from bench.figures.results import publish
from bench.processes import cpu_seconds, memory
from taskquorum import AsyncClient, Task
from taskquorum_server.process.file_limits import raise_limit
from tests.support.cluster import Cluster, Node

AT_ONCE: Final = 100
IDLE_S: Final = 15.0
"""Duration of the measurement of CPU time. Each stream sends one keepalive in this time."""
RUN_S_MAX: Final = 600.0
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def follow(node: Node, task_id: str) -> Connection:
    address = urlsplit(node.url)
    reader, writer = await asyncio.open_connection(address.hostname, address.port)
    writer.write(f"GET /api/v1/tasks/{task_id}/follow?descendants=true HTTP/1.1\r\nHost: {address.netloc}\r\n\r\n".encode())
    status = await reader.readline()
    assert b" 200 " in status, status + await reader.read(4096)
    await reader.readuntil(b"event: waiting")
    return reader, writer


async def finish(client: AsyncClient, task_id: str, connection: Connection) -> None:
    reader, writer = connection
    await client.cancel(task_id)
    await reader.readuntil(b"event: end")
    writer.close()


async def measure(cluster: Cluster, count: int) -> dict[str, float]:
    nodes = cluster.alive
    leader = cluster.leader()
    assert leader.process is not None
    pids = [leader.process.pid]
    async with asyncio.timeout(RUN_S_MAX), AsyncClient(leader.url) as client:
        tasks = await client.submit_many([Task("chat") for _ in range(count)])
        batches = [range(start, min(start + AT_ONCE, count)) for start in range(0, count, AT_ONCE)]
        before_mb = memory(pids).rss_mb
        streams: list[Connection] = []
        for batch in batches:
            streams += await asyncio.gather(*(follow(nodes[index % len(nodes)], tasks[index].id) for index in batch))

        before_s = cpu_seconds(pids)
        await asyncio.sleep(IDLE_S)
        used_s = cpu_seconds(pids) - before_s
        added_mb = memory(pids).rss_mb - before_mb

        for node in nodes:
            async with AsyncClient(node.url) as newcomer:
                await newcomer.submit(Task("chat"))
        for batch in batches:
            await asyncio.gather(*(finish(client, tasks[index].id, streams[index]) for index in batch))
    return {
        "streams_served": len(streams),
        "leader_kb_per_stream": round(added_mb * 1000 / count, 1),
        "leader_idle_cpu_percent": round(100 * used_s / IDLE_S, 1),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--streams", type=int, default=10_000, help="number of streams that are open at the same time")
    options = parser.parse_args()
    files_max = raise_limit()
    with WarmCluster(3) as cluster:
        figures = uvloop.run(measure(cluster, options.streams))
    publish(**figures)
    print(json.dumps({**figures, "open_files_max": files_max}))


if __name__ == "__main__":
    main()
