"""Floods three real nodes with waiting tasks until they refuse more: `python -m bench.backlog [KIND ...] [--memory-mib 512]`.

For each kind of task, it fills the cluster through all nodes, kills the leader, restarts it from a snapshot, fills the cluster
again, and then starts an agent. The run fails if a node's peak memory exceeds its limit, if an acknowledged task does not
complete, or if submits are still refused at the end. With `--sizes`, it instead reports the memory of one waiting task on a
single node.
"""

from __future__ import annotations

import argparse
import itertools
import json
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from bench.figures.results import publish
from taskquorum import Agent, Client, Context, Task
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.process import Process
from tests.support.waiting import until

REQUESTS_MAX: Final = 20_000
DRAIN_S_MAX: Final = 420.0
CHILDREN: Final = 3
GRAPH_TASKS: Final = 10
NOTES: Final = {f"note-{number}": "n" * 200 for number in range(8)}
"""Labels that the children inherit. They make the parents large, so that a run needs fewer of them."""


def _labels(number: int) -> dict[str, str]:
    return {"customer": f"c{number % 5000}", "repository": f"r{number}"}


KINDS: Final[dict[str, Callable[[int], dict[str, Any]]]] = {
    "plain": lambda number: {"task_type": "leaf"},
    "labels": lambda number: {"task_type": "leaf", "labels": _labels(number), "idempotency_key": f"key-{number}"},
    "claims": lambda number: {
        "task_type": "leaf",
        "labels": _labels(number),
        "writes": [f"repository-{number}/src/module_{part}.py" for part in range(8)],
    },
    "keys": lambda number: {"task_type": "leaf", "concurrency": {"key": f"customer-{number}", "max": 1}},
    "sessions": lambda number: {"task_type": "leaf", "session": f"session-{number}"},
    "needs": lambda number: {"task_type": "leaf", "requirements": {"capabilities": {"code": number % 10_000 / 10_000}}},
    "graphs": lambda number: {
        "task_type": "whole",
        "tasks": [KINDS["claims"](number * GRAPH_TASKS + part) | {"name": f"part-{part}"} for part in range(GRAPH_TASKS)],
    },
    "calls": lambda number: {"task_type": "calls", "labels": NOTES},
    "expands": lambda number: {"task_type": "expands", "labels": NOTES},
}


async def leaf(ctx: Context, data: Any) -> None:
    pass


async def calls(ctx: Context, data: Any) -> None:
    await ctx.gather([Task("leaf") for _ in range(CHILDREN)])


async def expands(ctx: Context, data: Any) -> None:
    await ctx.expand([Task("leaf") for _ in range(CHILDREN)])


def peak_mib(node: Node) -> int:
    """Returns the highest resident memory of the node's process, including its mapped files."""
    assert node.process is not None
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{node.process.pid}/status").read_text().splitlines())
    return int(fields["VmHWM"].split()[0]) >> 10


def gauge(node: Node, name: str) -> float:
    lines = node.call("GET", "/metrics").raw.decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"taskquorum_{name} "))


def fill(node: Node, kind: str, numbers: Iterator[int], batch: int, requests: int = REQUESTS_MAX) -> int:
    """Submits tasks until the node refuses them for lack of memory, and returns the number of acknowledged tasks."""
    accepted = 0
    for _ in range(requests):
        answer = node.call("POST", "/tasks/distributed", [KINDS[kind](next(numbers)) for _ in range(batch)], timeout_s=60)
        if answer.status == 507:
            assert answer.body["code"] == "memory_full", answer.body
            break
        if answer.status in (429, 503, 504):
            time.sleep(0.2)
            continue
        assert answer.status == 202, answer.body
        accepted += sum("error" not in item for item in answer.body["items"])
    return accepted


def flood(cluster: Cluster, kind: str, numbers: Iterator[int], batch: int) -> int:
    """Fills the cluster with two clients for each node, first with large and then with small requests."""
    nodes = 2 * cluster.alive
    with ThreadPoolExecutor(len(nodes)) as pool:
        return sum(sum(pool.map(lambda node, size=size: fill(node, kind, numbers, size), nodes)) for size in (batch, 100))


def truncate_log(cluster: Cluster) -> None:
    """Makes a node that is down need a snapshot, which it has to load beside its own state."""
    with Client(cluster.servers) as client:
        for number in range(20):
            client.kv_put(f"filler-{number}", "f" * 100_000)
    leader = cluster.leader()
    assert leader.call("POST", "/cluster/snapshot", {}, timeout_s=60).status == 200
    time.sleep(6)  # The leader keeps the log for a follower until that follower counts as down.


def measure_flood(kind: str, memory_mib: int, batch: int) -> dict[str, Any]:
    numbers = itertools.count()
    settings = f"memory_bytes = {memory_mib << 20}\n[node]\nkeep_entries = 10\nkeep_bytes = 1048576\n"
    with Cluster(3, settings=settings, timers=QUICK_ELECTIONS) as cluster:
        accepted = flood(cluster, kind, numbers, batch)
        killed = cluster.leader()
        peaks = {"killed leader": peak_mib(killed)}
        killed.kill()
        truncate_log(cluster)
        cluster.restart(killed)
        assert gauge(killed, "snapshots_received_total") > 0
        accepted += flood(cluster, kind, numbers, batch)

        began = time.monotonic()
        agent = Process([sys.executable, "-m", "bench.backlog", "--agent", cluster.servers], cluster.directory / "agent.log")
        agent.start()
        try:
            until(lambda: time.sleep(1) or gauge(killed, "live_tasks") == 0, "all tasks have finished", DRAIN_S_MAX)
        finally:
            agent.kill()
        took_s = time.monotonic() - began
        peaks |= {node.name: peak_mib(node) for node in cluster.alive}
        counts = {status: count for status, count in killed.call("GET", "/cluster/status").body["tasks"].items() if count}
        accepted_again = fill(killed, kind, numbers, 100, requests=100)

    result = {"kind": kind, "accepted": accepted, "peak_mib": peaks, "retained": counts, "drain_s": round(took_s)}
    assert max(peaks.values()) <= memory_mib, result
    assert counts.keys() == {"completed"}, result
    assert accepted_again > 0, result
    return result | {"accepted_again": accepted_again}


def measure_size(kind: str, memory_mib: int) -> dict[str, Any]:
    """Returns the memory of a waiting task on the leader, from the growth after the first 50,000 tasks."""
    numbers = itertools.count()
    with Cluster(1, settings=f"memory_bytes = {memory_mib << 20}\n") as cluster:
        [node] = cluster.alive
        first = fill(node, kind, numbers, 500, requests=100)
        before = gauge(node, "memory_used_bytes")
        further = fill(node, kind, numbers, 500)
        grown = gauge(node, "memory_used_bytes") - before
        estimated = gauge(node, "backlog_bytes") / (first + further)
        peak = peak_mib(node)
    sizes = {"task_bytes": round(grown / max(further, 1)), "estimated_bytes": round(estimated)}
    return {"kind": kind, "accepted": first + further, "peak_mib": peak, **sizes}


def serve(servers: str) -> None:
    agent = Agent(servers, slots=256, capabilities={"code": 1.0})
    for function in (leaf, calls, expands):
        agent.add(function.__name__, function)
    agent.run()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kinds", nargs="*", default=list(KINDS), help=", ".join(KINDS))
    parser.add_argument("--memory-mib", type=int, default=512)
    parser.add_argument("--batch", type=int, default=1_000, help="tasks in one request")
    parser.add_argument("--sizes", action="store_true")
    parser.add_argument("--agent", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.agent:
        serve(options.agent)
        return
    results = {}
    for kind in options.kinds:
        if options.sizes:
            result = measure_size(kind, options.memory_mib)
        else:
            result = measure_flood(kind, options.memory_mib, options.batch)
        results[kind] = result
        print(json.dumps(result), flush=True)
    publish(**results)


if __name__ == "__main__":
    main()
