"""Measures a node with a budget for each of many customers: `python -m bench.chat.customers [--customers 500000]`.

It reports the CPU time of an empty inbox, and the longest apply while all budgets change and renew. It needs Linux, and
libfaketime to move the node's clock to the next day.
"""

from __future__ import annotations

import argparse
import json
import re
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.cluster import WarmCluster
from bench.processes import memory
from taskquorum import Client, Task
from tests.fault_suites.suites.agents import FAKETIME
from tests.support.cluster import Node
from tests.support.waiting import until

FEW: Final = 5_000
PHASE_S_MAX: Final = 240
QUIET_S: Final = 2.0
_BUCKET: Final = re.compile(rb'^taskquorum_apply_seconds_bucket\{.*le="([^"]+)"\} (\S+)', re.MULTILINE)


def name_of(customer: int) -> str:
    return f"plan/c{customer:08}"


def add_customers(client: Client, numbers: range) -> None:
    """Each customer's first task creates its budget. It keeps its reservation, so that the renewal rewrites the row."""
    for first in range(0, len(numbers), FEW):
        tasks = [Task("chat", budget=name_of(number), cost_estimate={"tokens": 1}) for number in numbers[first : first + FEW]]
        for outcome in client.submit_many(tasks):
            if isinstance(outcome, Exception):
                raise outcome


def cpu_ms(node: Node) -> float:
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{node.pid}/task").glob("*/schedstat")) / 1e6


def inbox_cpu_ms(node: Node) -> float:
    samples = []
    for _ in range(101):
        before = cpu_ms(node)
        assert node.call("GET", "/inbox?count_only=true&consistency=local").body["count"] == 0
        samples.append(cpu_ms(node) - before)
        time.sleep(0.05)
    return round(median(samples), 2)


def applies(node: Node) -> dict[float, float]:
    """Returns the number of applies that took at most each number of milliseconds."""
    return {float(bound) * 1000: float(count) for bound, count in _BUCKET.findall(node.call("GET", "/metrics").raw)}


def wait_until_quiet(node: Node) -> None:
    def is_quiet() -> bool:
        before = cpu_ms(node)
        time.sleep(QUIET_S)
        return cpu_ms(node) - before < QUIET_S * 200

    until(is_quiet, "the node is idle", PHASE_S_MAX)


def phase(node: Node, action: Callable[[], object]) -> dict[str, float]:
    """Runs an action, and describes the applies until the node is idle again. The longest is given as its bucket's bound."""
    before = applies(node)
    started = time.monotonic()
    action()
    wait_until_quiet(node)
    seconds = time.monotonic() - started - QUIET_S
    counts = {bound: count - before[bound] for bound, count in applies(node).items()}
    total = max(counts.values())
    longest_ms = min(bound for bound, count in counts.items() if count == total)
    return {"seconds": round(seconds), "applies": total, "over_50_ms": total - counts[50], "longest_ms_at_most": longest_ms}


def measure(customers: int) -> dict[str, Any]:
    cluster = WarmCluster(1)
    [node] = cluster.nodes.values()
    offset = cluster.directory / "offset"
    offset.write_text("+0")
    node.environment |= {
        "LD_PRELOAD": str(FAKETIME.with_name("libfaketimeMT.so.1")),
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_CACHE_DURATION": "1",
    }
    with cluster, Client(cluster.servers) as client:

        def is_renewed() -> bool:
            time.sleep(0.5)
            return "previous_spent" in client.budget(name_of(customers - 1))

        def renew() -> None:
            offset.write_text("+1d")
            until(is_renewed, "the last budget has renewed", PHASE_S_MAX)

        client.put_budget("plan", each={"tokens": 1_000}, period="day")
        inbox = {}
        for numbers in (range(FEW), range(FEW, customers)):
            add_customers(client, numbers)
            wait_until_quiet(node)
            inbox[numbers.stop] = inbox_cpu_ms(node)
        return {
            "inbox_cpu_ms": inbox,
            "change": phase(node, lambda: client.put_budget("plan", each={"tokens": 2_000}, period="day")),
            "renewal": phase(node, renew),
            "memory": memory([node.pid]),
        }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--customers", type=int, default=500_000)
    print(json.dumps(measure(parser.parse_args().customers), indent=2, default=str))
