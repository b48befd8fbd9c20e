"""Measures the latency from `ctx.emit` to a watcher on three real nodes: `python -m bench.output [--seconds 5] [--tasks 100]`.

The agent and the watchers run in this process, so they share a clock and a CPU. Each line contains the time at which it was
emitted. In the `leader` runs, both sides connect to the leader. In the `followers` runs, they connect to different followers,
which forward the output. A run fails if a line is missing.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import time
from typing import Any

import uvloop

from bench.processes import cpu_seconds
from taskquorum import Agent, AsyncClient, Context, Task
from tests.support.cluster import PRODUCT_TIMERS, Cluster, Node


async def speak(ctx: Context, plan: dict[str, float]) -> int:
    """Gives the watcher time to connect, and then emits `burst` lines at a time."""
    await asyncio.sleep(1.0)
    until, emitted = time.monotonic() + plan["seconds"], 0
    while time.monotonic() < until:
        for _ in range(int(plan["burst"])):
            ctx.emit(f"{time.monotonic_ns()}\n")
        emitted += int(plan["burst"])
        await asyncio.sleep(plan["pause_s"])
    return emitted


async def watch(client: AsyncClient, plan: dict[str, float], latencies_ns: list[int]) -> int:
    """Runs one task, records the latency of each output line, and returns the number of chunks received."""
    task = await client.submit(Task("speak", plan))
    chunks, lines, begun = 0, 0, ""
    async for chunk in client.output(task.id):
        assert not chunk.is_gap, chunk
        now = time.monotonic_ns()
        *whole, begun = (begun + chunk.text).split("\n")
        latencies_ns += [now - int(line) for line in whole]
        chunks, lines = chunks + 1, lines + len(whole)
    assert lines == await client.result(task.id)
    return chunks


async def measure(cluster: Cluster, writer: Node, reader: Node, tasks: int, plan: dict[str, float]) -> dict[str, Any]:
    agent, stop = Agent(writer.url, slots=tasks), asyncio.Event()
    agent.add("speak", speak)
    serving = asyncio.create_task(agent.serve(stop))
    pids = [node.process.pid for node in cluster.alive if node.process is not None]
    latencies_ns: list[int] = []
    try:
        async with AsyncClient(reader.url) as client:
            before = cpu_seconds(pids)
            chunks = await asyncio.gather(*(watch(client, plan, latencies_ns) for _ in range(tasks)))
            used_s = cpu_seconds(pids) - before
    finally:
        stop.set()
        await serving
    latencies_ns.sort()
    return {
        "p50_ms": round(latencies_ns[len(latencies_ns) // 2] / 1e6, 1),
        "p99_ms": round(latencies_ns[len(latencies_ns) * 99 // 100] / 1e6, 1),
        "emits_per_s": round(len(latencies_ns) / plan["seconds"]),
        "chunks_per_s": round(sum(chunks) / plan["seconds"]),
        "nodes_cpu_s": round(used_s, 2),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each of the six runs")
    parser.add_argument(
        "--tasks", type=int, default=100, help="number of tasks that emit at the same time (a client has 256 connections)"
    )
    options = parser.parse_args()
    loads = {
        "one task, 20 emits/s": (1, {"burst": 1, "pause_s": 0.05}),
        f"{options.tasks} tasks, 50 emits/s each": (options.tasks, {"burst": 1, "pause_s": 0.02}),
        "one task near its rate": (1, {"burst": 500, "pause_s": 0.01}),
    }
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster:
        leader = cluster.leader()
        first, second = (node for node in cluster.alive if node is not leader)
        for load, (tasks, plan) in loads.items():
            for path, (writer, reader) in {"leader": (leader, leader), "followers": (first, second)}.items():
                figures = uvloop.run(measure(cluster, writer, reader, tasks, plan | {"seconds": options.seconds}))
                print(json.dumps({"load": load, "through": path, **figures}), flush=True)


if __name__ == "__main__":
    main()
