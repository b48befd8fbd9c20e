"""Measures the CPU cost of a task with 3, 5 and 7 voters: `python -m bench.voters [--rate N] [--seconds S] [--voters 3,5,7]`.

Each cluster in turn receives the same rate of single submits through all its nodes. There are no agents, so the result covers
only consensus and the state machine. The nodes' idle CPU usage is measured first and subtracted. Each cluster is measured in
several windows, and the median is printed with the spread.

The output is CPU seconds per 1,000 acknowledged tasks, for all processes and for the leader, and the ratio to the first cluster.
All nodes share this machine, so the leader's figure is the one that a dedicated machine would have to carry.

With `--rate 0`, sixteen clients submit as fast as they can. This compares the machine at its limit rather than equal loads: the
more nodes share the cores, the fewer commands are batched into each log entry.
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
from bench.processes import cpu_seconds
from tests.support.cluster import Cluster, Node
from tests.support.wire import Connection

CLIENTS = 16
WARM_S = 3.0
WINDOWS = 3
IDLE_S = 4.0
"""Duration of the idle measurement. It also gives background work from the warm-up time to finish."""


async def submit(nodes: list[Node], seconds: float, clients: int = CLIENTS) -> int:
    """Submits single tasks as fast as possible for `seconds`, and returns their number. Raises RuntimeError on a rejection."""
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
    """Applies the load and returns the number of tasks submitted. Raises RuntimeError if any submit fails."""
    if not rate:
        return asyncio.run(submit(list(cluster.nodes.values()), seconds))
    outcome = asyncio.run(submits(cluster, rate, seconds))
    if outcome.failed:
        raise RuntimeError(f"{outcome.failed} submits failed, so this machine cannot sustain {rate:g}/s. Use a lower --rate.")
    return outcome.latency.count


def measure(voters: int, rate: float, seconds: float) -> dict[str, float]:
    """Returns the CPU seconds per 1,000 tasks, for all processes and for the leader, and the tasks per second."""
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
            raise RuntimeError("the leader changed during the measurement. Run the benchmark again.")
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
    """Runs the measurements and prints one line per cluster, or one JSON array with `--json`."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=float, default=500.0, help="submits per second, or 0 to submit as fast as possible")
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
    offered = f"{options.rate:g} submits/s" if options.rate else f"{CLIENTS} clients at full speed"
    print(f"CPU seconds per 1,000 tasks, excluding idle usage, {offered}, {os.cpu_count()} cores")
    for row in rows:
        print(
            f"{row['voters']} voters: all processes {row['all_cpu_s']:.3f} s (x {row['all_ratio']:.2f}, windows within "
            f"{100 * row['spread']:.0f} %), leader {row['leader_cpu_s']:.3f} s (x {row['leader_ratio']:.2f}), "
            f"{row['tasks_per_s']:.0f} tasks/s, idle {row['idle_cores']:.3f} cores"
        )


if __name__ == "__main__":
    main()
