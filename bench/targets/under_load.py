"""Measures the rate, consensus, assignment and propagation in one Locust run on three nodes."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from bench.cluster import WarmCluster
from bench.observers import lags_by_node, percentile, traced
from bench.targets import table
from bench.targets.table import Chart, Result
from loadtest.run import USERS, run_locust
from tests.support.cluster import Cluster

TARGETS: Final = (table.THROUGHPUT, table.CONSENSUS, table.ASSIGNMENT, table.PROPAGATION)
SECONDS: Final = 60
FLUSH_S: Final = 1.5
"""A node writes its trace only when it traces an entry, and at most once in about a second."""


def measure(out: Path, users: int = USERS, seconds: int = SECONDS) -> list[Result]:
    cluster = WarmCluster(3)
    for node in cluster.nodes.values():
        traced(node)
    with cluster:
        began = time.monotonic()
        summary = run_locust(cluster.servers, users, seconds, out / "locust", is_quiet=True)
        propagation = _propagation(cluster, began, time.monotonic())
        assignment = _assignment(cluster)
    rate = f"{summary.tasks_per_minute:,.0f} a minute from {users} Locust users, with {summary.failed_requests} failed requests"
    p99_ms = summary.submit_p99_ms
    return [
        Result(table.THROUGHPUT, summary.tasks_per_minute, rate, has_failed=summary.failed_requests > 0),
        Result(table.CONSENSUS, p99_ms, f"p99 {p99_ms} ms", has_failed=p99_ms is None),
        assignment,
        propagation,
    ]


def _assignment(cluster: Cluster) -> Result:
    stages = cluster.leader().call("GET", "/coordination/stats").body["latency_us"]
    if not stages["assignment"] or not stages["assignment"]["count"]:
        return Result(table.ASSIGNMENT, None, "no task was assigned", has_failed=True)
    mean_ms = stages["assignment"]["mean"] / 1000
    committed_ms = stages["placement"]["mean"] / 1000
    text = f"mean {mean_ms:.1f} ms for {stages['assignment']['count']:,} tasks, and {committed_ms:.1f} ms until it is committed"
    return Result(table.ASSIGNMENT, mean_ms, text)


def _propagation(cluster: Cluster, began: float, ended: float) -> Result:
    for _ in range(2):
        time.sleep(FLUSH_S)
        cluster.leader().call("PUT", "/state/flush", {"value": 1})
    lags = lags_by_node(list(cluster.nodes.values()), began, ended)
    p99_ms = {name: percentile(found, 0.99) for name, found in lags.items()}
    worst_ms = max(p99_ms.values())
    chart = Chart("Propagation: p99 from the commit until the node has applied it, ms", p99_ms)
    return Result(table.PROPAGATION, worst_ms, f"p99 {worst_ms:.1f} ms on the slowest node", charts=[chart])
