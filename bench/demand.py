"""Measures demand requests: `python -m bench.demand [--tasks N] [--nodes N] [--distinct]`.

Fills the queue of a local cluster that has no agents, and prints how long a demand request takes on the leader and through a
follower, how much it delays other requests, how soon a long poll ends after a submit, and what waiting long polls cost the nodes.
The exit code is 1 if the median time of any kind of request is above the target.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import time
from collections.abc import Sequence
from typing import Any, Final

import orjson
import uvloop

from bench.cluster import WarmCluster
from bench.processes import cpu_seconds
from tests.support.cluster import Cluster, Node
from tests.support.wire import Connection

TARGET_MS: Final = 20.0
REQUESTS: Final = 200
BATCH: Final = 1_000
TYPES: Final = 20
KEYS: Final = 1_000
IDLE_S: Final = 10.0
POLLS: Final = 10
AGENT: Final = "resources=slots=4,gpu=1&labels=zone=eu"
QUERIES: Final = {
    "all tasks": AGENT,
    "one tenant": f"{AGENT}&tenant=default",
    "one type": f"{AGENT}&task_types=type-1&pool=gpu",
}


def task(number: int, is_distinct: bool) -> dict[str, Any]:
    """Returns a task of one of 20 types. Half of the tasks need a GPU, and a fifth have one of 1,000 concurrency keys."""
    body: dict[str, Any] = {"task_type": f"type-{number % TYPES}"}
    if is_distinct:
        body["requirements"] = {"labels": {"zone": f"eu|other-{number}"}}
    elif number % 2:
        body["requirements"] = {"resources": {"gpu": 1}, "labels": {"zone": "eu|us"}}
    if number % 5 == 0:
        body["concurrency"] = {"key": f"customer-{number // 5 % KEYS}", "max": 4}
    return body


def connect(node: Node) -> Connection:
    return Connection(node.host, node.http_port)


async def request(connection: Connection, method: str, path: str, body: Any = None) -> Any:
    status, raw = await connection.call(method, path, body)
    if status >= 300:
        raise RuntimeError(f"{method} {path}: {status} {raw.decode()}")
    return orjson.loads(raw)


async def times_ms(node: Node, path: str, count: int = REQUESTS, pause_s: float = 0.0) -> list[float]:
    connection, found = connect(node), []
    for _ in range(count):
        began = time.perf_counter()
        await request(connection, "GET", path)
        found.append((time.perf_counter() - began) * 1000)
        await asyncio.sleep(pause_s)
    connection.close()
    return found


def show(what: str, found_ms: Sequence[float]) -> float:
    ordered = sorted(found_ms)
    median, p99 = statistics.median(ordered), ordered[len(ordered) * 99 // 100]
    print(f"{what:<52} median {median:6.1f} ms   p99 {p99:6.1f} ms   max {ordered[-1]:6.1f} ms")
    return median


async def cores_used(cluster: Cluster) -> float:
    pids = [node.pid for node in cluster.alive]
    before = cpu_seconds(pids)
    await asyncio.sleep(IDLE_S)
    return (cpu_seconds(pids) - before) / IDLE_S


async def measure_long_polls(cluster: Cluster, node: Node) -> None:
    submitter, poller, delays = connect(node), connect(node), []
    for number in range(20):
        waiting = asyncio.create_task(request(poller, "GET", f"/demand?task_types=wake-{number}&wait_ms=30000"))
        await asyncio.sleep(0.2 + number / 400)
        began = time.perf_counter()
        await request(submitter, "POST", "/tasks/distributed", {"task_type": f"wake-{number}"})
        await waiting
        delays.append((time.perf_counter() - began) * 1000)
    show("from a submit to the end of a long poll", delays)
    without = await cores_used(cluster)
    polls = [asyncio.create_task(times_ms(node, f"/demand?task_types=idle-{number}&wait_ms=11000", 1)) for number in range(POLLS)]
    used = await cores_used(cluster)
    await asyncio.gather(*polls)
    print(f"all nodes together use {without:.1%} of a core when idle, and {used:.1%} with {POLLS} waiting long polls")


async def measure(cluster: Cluster, tasks: int, is_distinct: bool) -> bool:
    leader = cluster.leader()
    nodes = {"the leader": leader} | ({"a follower": cluster.follower()} if len(cluster.nodes) > 1 else {})
    connection = connect(leader)
    for first in range(0, tasks, BATCH):
        batch = [task(number, is_distinct) for number in range(first, min(tasks, first + BATCH))]
        await request(connection, "POST", "/tasks/distributed", batch)
    show("the first request, right after the submits", await times_ms(leader, f"/demand?{AGENT}", 1))
    print(f"{tasks:,} tasks are queued, and {(await request(connection, 'GET', f'/demand?{AGENT}'))['ready']:,} could start")
    medians = [
        show(f"{name}, asked of {role}", await times_ms(node, f"/demand?{query}"))
        for role, node in nodes.items()
        for name, query in QUERIES.items()
    ]
    show("/healthz on the idle leader", await times_ms(leader, "/healthz", 500, 0.001))
    asking = asyncio.create_task(times_ms(leader, f"/demand?{AGENT}", 10 * REQUESTS))
    show("/healthz during back-to-back demand requests", await times_ms(leader, "/healthz", 500, 0.001))
    asking.cancel()
    await measure_long_polls(cluster, [*nodes.values()][-1])
    return max(medians) <= TARGET_MS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=100_000, help="number of ready tasks")
    parser.add_argument("--nodes", type=int, default=3, help="number of nodes")
    parser.add_argument("--distinct", action="store_true", help="give each task requirements of its own")
    arguments = parser.parse_args()
    with WarmCluster(arguments.nodes) as cluster:
        return 0 if uvloop.run(measure(cluster, arguments.tasks, arguments.distinct)) else 1


if __name__ == "__main__":
    sys.exit(main())
