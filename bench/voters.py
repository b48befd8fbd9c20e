"""What a task costs with 3, 5 and 7 voters: `python -m bench.voters [--rate N] [--seconds S] [--voters 3,5,7]`.

Clusters of that many real processes, one after the other, take the same load: so many single submits a second through all
nodes, agents left out, so that the figure is what consensus and state cost. What the same processes use without load is
measured before and taken off: it is a price of nodes, not of tasks. Each cluster is measured in several windows; the median
counts, and how far they lie apart is printed beside it.

It prints CPU seconds of all processes, and of the leader, for 1,000 acknowledged tasks, and each figure's ratio to the first.
All nodes share this machine: the sum is the cost, the leader's share is what a machine of its own would carry.

With `--rate 0` sixteen clients submit as fast as they are answered. Each cluster then gets another load, and the more nodes
share the cores, the fewer commands share an entry: what that compares is the machine at its limit.
"""

import argparse
import asyncio
import itertools
import json
import os
import statistics
import time

import orjson

from bench.cluster import WarmCluster
from bench.load import submits
from testkit.cluster import Cluster, Node, cpu_seconds
from testkit.wire import Connection

CLIENTS = 16
WARM_S = 3.0
WINDOWS = 3
IDLE_S = 4.0
"""Also lets what the warm-up left to do in the background come to its end."""


async def submit(nodes: list[Node], seconds: float, clients: int = CLIENTS) -> int:
    """Submits for so long as fast as it is answered, one task a request; each client goes to its own node. The number of
    tasks. Raises RuntimeError on a refusal."""
    body = orjson.dumps({"task_type": "voters", "task_data": {"text": "x" * 100}})
    until = time.monotonic() + seconds
    done = itertools.count()

    async def client(node: Node) -> None:
        connection = Connection(node.host, node.http_port)
        try:
            while time.monotonic() < until:
                status, raw = await connection.call("POST", "/tasks/distributed", body)
                if status != 202:
                    raise RuntimeError(f"{node.name}: {status} {raw[:200]!r}")
                next(done)
        finally:
            connection.close()

    async with asyncio.TaskGroup() as group:
        for number in range(clients):
            group.create_task(client(nodes[number % len(nodes)]))
    return next(done)


def load(cluster: Cluster, rate: float, seconds: float) -> int:
    """Puts the load on the cluster; the number of tasks. Raises RuntimeError if it did not take all of them."""
    if not rate:
        return asyncio.run(submit(list(cluster.nodes.values()), seconds))
    outcome = asyncio.run(submits(cluster, rate, seconds))
    if outcome.failed:
        raise RuntimeError(f"{outcome.failed} submits failed: this machine does not carry {rate:g}/s")
    return outcome.latency.count


def measure(voters: int, rate: float, seconds: float) -> dict[str, float]:
    """CPU seconds for 1,000 tasks: of all processes and of the leader; and tasks a second."""
    with WarmCluster(voters) as cluster:
        leader = cluster.leader()
        load(cluster, rate, WARM_S)
        pids = [node.pid for node in cluster.nodes.values()]

        def used() -> tuple[float, float, float]:
            return time.monotonic(), cpu_seconds(pids), cpu_seconds([leader.pid])

        before = used()
        time.sleep(IDLE_S)
        after = used()
        idle, idle_leader = ((after[at] - before[at]) / (after[0] - before[0]) for at in (1, 2))
        costs, leader_costs, rates = [], [], []
        for _ in range(WINDOWS):
            before = used()
            tasks = load(cluster, rate, seconds / WINDOWS)
            after = used()
            took = after[0] - before[0]
            costs.append((after[1] - before[1] - idle * took) * 1000 / tasks)
            leader_costs.append((after[2] - before[2] - idle_leader * took) * 1000 / tasks)
            rates.append(tasks / took)
        if cluster.leader() is not leader:
            raise RuntimeError("leadership moved while it was measured: measure again")
        cost = statistics.median(costs)
        return {
            "voters": voters,
            "all_cpu_s": round(cost, 3),
            "spread": round((max(costs) - min(costs)) / cost, 3),
            "leader_cpu_s": round(statistics.median(leader_costs), 3),
            "idle_cores": round(idle, 3),
            "tasks_per_s": round(statistics.median(rates), 1),
        }


def main() -> None:
    """Measures and prints one line a cluster, or one JSON array with `--json`."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=float, default=500.0, help="submits a second; 0: as fast as they are answered")
    parser.add_argument("--seconds", type=float, default=12.0)
    parser.add_argument("--voters", default="3,5,7")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    rows = [measure(int(count), options.rate, options.seconds) for count in options.voters.split(",")]
    for row in rows:
        row["all_ratio"] = round(row["all_cpu_s"] / rows[0]["all_cpu_s"], 2)
        row["leader_ratio"] = round(row["leader_cpu_s"] / rows[0]["leader_cpu_s"], 2)
    if options.json:
        print(json.dumps(rows))
        return
    offered = f"{options.rate:g} submits/s" if options.rate else f"{CLIENTS} clients as fast as they are answered"
    print(f"CPU seconds for 1,000 tasks without what idle nodes use, {offered}, {os.cpu_count()} cores")
    for row in rows:
        print(
            f"{row['voters']} voters: all processes {row['all_cpu_s']:.3f} s (x {row['all_ratio']:.2f}, windows within "
            f"{100 * row['spread']:.0f} %), leader {row['leader_cpu_s']:.3f} s (x {row['leader_ratio']:.2f}), "
            f"{row['tasks_per_s']:.0f} tasks/s, idle {row['idle_cores']:.3f} cores"
        )


if __name__ == "__main__":
    main()
