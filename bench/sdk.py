"""What a user of the SDK gets on this machine, beside Celery and procrastinate: `python -m bench.sdk [--peers] [--only NAME,…]`.

Three real nodes with fsync, two agent processes, one client; everything goes through the SDK. Latencies are also told as
multiples of one durable submit, measured in the same run, because machines differ. `throughput` tells the processor time that a
task costs, by process and by thread of the nodes. With `--peers` the same is measured on every peer that is installed
(bench/peers.py), in turn.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, Final

import uvloop

from bench.cluster import WarmCluster
from bench.threads import ThreadTimes
from taskquorum import AsyncClient, Dag, Task
from taskquorum.common.process import child_environment
from testkit.cluster import Cluster, cpu_seconds, until

Figures = dict[str, float]
CHAIN: Final = 50
FAN: Final = 200
TASKS: Final = 10_000
WARM_UP: Final = 1_000
AGENTS: Final = 2
SLOTS: Final = 100
ROUNDS: Final = 5

ASKED: Final = {
    "chain_step_over_submit": ("≤", 1.8),
    "round_trip_over_submit": ("≤", 2.2),
    "fan_out_over_submit": ("≤", 40.0),
    "tasks_per_s": ("≥", 6_000.0),
    "nodes_cpu_s_per_1000": ("≤", 0.2),
    "agents_and_client_cpu_s_per_1000": ("≤", 0.12),
}


async def _median_ms(rounds: int, call: Callable[[], Awaitable[object]]) -> float:
    took = []
    for _ in range(rounds):
        began = time.perf_counter()
        await call()
        took.append(time.perf_counter() - began)
    return statistics.median(took) * 1_000


async def submit(client: AsyncClient) -> Figures:
    """One durable submit, one after the other, of tasks that no agent takes."""
    return {"submit_ms": await _median_ms(100, lambda: client.submit(Task("nobody")))}


async def round_trip(client: AsyncClient) -> Figures:
    """Submit, run, and the result in the client's hands, one at a time."""
    return {"round_trip_ms": await _median_ms(50, lambda: client.submit(Task("empty"), wait=True, timeout_s=30))}


async def chain(client: AsyncClient) -> Figures:
    """A step of a chain of dependent tasks."""
    tasks = [Task("empty", name=f"t{at}", dependencies=[f"t{at - 1}"] if at else []) for at in range(CHAIN)]
    return {"chain_step_ms": await _median_ms(ROUNDS, lambda: client.submit(Dag(tasks), wait=True, timeout_s=60)) / CHAIN}


async def fan_out(client: AsyncClient) -> Figures:
    """One task, 200 that wait for it, and one that waits for all of them."""
    middle = [Task("empty", name=f"m{at}", dependencies=["first"]) for at in range(FAN)]
    tasks = [Task("empty", name="first"), *middle, Task("empty", name="last", dependencies=[task.name or "" for task in middle])]
    return {"fan_out_ms": await _median_ms(ROUNDS, lambda: client.submit(Dag(tasks), wait=True, timeout_s=60))}


async def _run_many(client: AsyncClient, count: int) -> None:
    """Submits tasks and returns with the result of each."""
    for item in await client.submit_many([Task("empty") for _ in range(count)], wait=True):
        if isinstance(item, Exception):
            raise item
        assert item.result == 1, item.raw


async def throughput(client: AsyncClient, cluster: Cluster, agents: list[int], tasks: int) -> tuple[Figures, dict[str, float]]:
    """Trivial tasks, the processor time that one costs, and which threads of the nodes use it (µs a task)."""
    await _run_many(client, WARM_UP)
    nodes = [node.pid for node in cluster.nodes.values()]
    threads = ThreadTimes(nodes)
    nodes_s, agents_s, client_s, began = cpu_seconds(nodes), cpu_seconds(agents), time.process_time(), time.perf_counter()
    await _run_many(client, tasks)
    took = time.perf_counter() - began
    thousands = tasks / 1_000
    figures = {
        "tasks_per_s": tasks / took,
        "nodes_cpu_s_per_1000": (cpu_seconds(nodes) - nodes_s) / thousands,
        "agents_and_client_cpu_s_per_1000": (cpu_seconds(agents) - agents_s + time.process_time() - client_s) / thousands,
    }
    return figures, {name: seconds / tasks * 1e6 for name, seconds in threads.used().items()}


@contextlib.contextmanager
def agents_of(servers: str, count: int = AGENTS) -> Iterator[list[int]]:
    """Agent processes with the function `empty`; their process ids."""
    command = [sys.executable, "-m", "bench.sdk_agent", "--servers", servers, "--slots", str(SLOTS)]
    started = [subprocess.Popen(command, env=child_environment()) for _ in range(count)]
    try:
        yield [process.pid for process in started]
    finally:
        for process in started:
            process.terminate()
        for process in started:
            process.wait(40)


@contextlib.asynccontextmanager
async def client_of(servers: str) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(servers) as client:
        async with asyncio.timeout(60):
            await client.submit(Task("empty"), wait=True)
        yield client


MEASURES: Final = {"submit": submit, "round_trip": round_trip, "chain": chain, "fan_out": fan_out}


async def measured(cluster: Cluster, agents: list[int], only: set[str], tasks: int) -> tuple[Figures, dict[str, float]]:
    figures: Figures = {}
    stages: dict[str, float] = {}
    servers = cluster.servers
    async with client_of(servers) as client:
        for name, measure in MEASURES.items():
            if name == "submit" or not only or name in only:
                figures |= await measure(client)
                if name != "submit":
                    figures |= await submit(client)
                    over = {"round_trip": "round_trip_ms", "chain": "chain_step_ms", "fan_out": "fan_out_ms"}[name]
                    figures[f"{name}{'_step' if name == 'chain' else ''}_over_submit"] = figures[over] / figures["submit_ms"]
        if not only or "throughput" in only:
            more, stages = await throughput(client, cluster, agents, tasks)
            figures |= more
    return figures, stages


def verdict(name: str, value: float) -> str:
    sense, limit = ASKED.get(name, ("", 0.0))
    if not sense:
        return ""
    met = value <= limit if sense == "≤" else value >= limit
    return f"{sense} {limit:g}  {'met' if met else 'MISSED'}"


def show(title: str, figures: Figures) -> None:
    print(title)
    for name, value in figures.items():
        print(f"  {name:36} {value:10.3f}  {verdict(name, value) if title == 'taskquorum' else ''}".rstrip(), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default="", help=f"of {', '.join([*MEASURES, 'throughput'])}")
    parser.add_argument("--tasks", type=int, default=TASKS, help="of `throughput`")
    parser.add_argument("--peers", action="store_true", help="measure the installed peers as well")
    parser.add_argument("--out", type=Path, help="writes the figures as JSON")
    arguments = parser.parse_args()
    only = {name for name in arguments.only.split(",") if name}
    result: dict[str, Any] = {}
    with WarmCluster(3) as cluster:
        until(cluster.leader_now, "a leader")
        with agents_of(cluster.servers) as agents:
            figures, stages = uvloop.run(measured(cluster, agents, only, arguments.tasks))
    show("taskquorum", figures)
    if stages:
        show("processor time of all nodes by thread, µs a task", dict(sorted(stages.items(), key=lambda item: -item[1])))
    result["taskquorum"] = figures | {"threads_us": stages}
    if arguments.peers:
        from bench import peers

        for name, peer in peers.installed().items():
            result[name] = peer.measure(CHAIN, FAN, arguments.tasks)
            show(name, result[name])
    if arguments.out:
        arguments.out.write_text(json.dumps(result, indent=1) + "\n")


if __name__ == "__main__":
    main()
