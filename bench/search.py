"""Measures searches over a million stored tasks: `python -m bench.search [--tasks N] [--data DIRECTORY]`.

It prints the time of each search's first page, the time of following its cursors to a full page or to the end, and the longest
stall of the node's event loop. The stall is the longest response time of `/healthz`, which is requested without pause meanwhile.

Filling the node takes minutes, so pass `--data` to keep its directory for the next run. Most tasks are cancelled children of
graphs, because those are the cheapest to store. The rare matches are the oldest tasks, which a search reaches last.
"""

import argparse
import contextlib
import http.client
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.support.by_hand import HandAgent
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node

GRAPH_TASKS = 1_000
PAGE_ITEMS = 50
REQUESTS_MAX = 500


def call(node: Node, method: str, path: str, body: object = None) -> Any:
    answer = node.call(method, path, body, timeout_s=120)
    if answer.status >= 300:
        raise RuntimeError(f"{method} {path} failed with {answer.status}: {answer.raw[:300]!r}")
    return answer.body


def fail_some(node: Node, agent: HandAgent, count: int, code: str, **fields: Any) -> None:
    call(node, "POST", "/tasks/distributed", [{"task_type": "invoice", **fields}] * count)
    while count:
        for assignment in agent.take(count):
            agent.report(assignment, "fail", error={"code": code, "message": f"order {count} is late", "retryable": False})
            count -= 1


def fill(node: Node, tasks: int) -> None:
    """Adds tasks until about `tasks` are stored."""
    stored = sum(call(node, "GET", "/cluster/status")["tasks"].values())
    if stored >= tasks:
        return
    agent = HandAgent(node, f"filler-{stored}", ["invoice"], slots=32)
    if not stored:
        fail_some(node, agent, 24, "RareError", name="Quarterly report", labels={"customer": "rare"})
    for number in range(stored // GRAPH_TASKS, -(-tasks // GRAPH_TASKS)):
        children = [{"name": f"page-{page}", "task_type": f"type-{page % 8}"} for page in range(GRAPH_TASKS - 1)]
        graph = call(node, "POST", "/tasks/distributed", {"tasks": children, "labels": {"customer": f"c{number}"}})
        call(node, "POST", f"/tasks/{graph['id']}/cancel", {})
        if number % 50 == 0:
            fail_some(node, agent, 20, f"Error{number % 7}")
            print(f"stored {number * GRAPH_TASKS:,} tasks", flush=True)
    call(node, "DELETE", f"/agents/{agent.name}")


@contextlib.contextmanager
def stalls_ms(node: Node) -> Iterator[list[float]]:
    """Collects the response times of a request that does no work, for as long as the block runs."""
    times: list[float] = []
    stop = threading.Event()

    def probe() -> None:
        with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:
            while not stop.is_set():
                began = time.perf_counter()
                connection.request("GET", "/api/v1/healthz")
                connection.getresponse().read()
                times.append((time.perf_counter() - began) * 1000)
                stop.wait(0.001)

    thread = threading.Thread(target=probe)
    thread.start()
    try:
        yield times
    finally:
        stop.set()
        thread.join()


def follow(node: Node, path: str, filters: dict[str, Any]) -> tuple[list[float], int]:
    """Searches until a page is full or the search is complete. Returns each request's milliseconds and the number of matches."""
    times, found, is_list = [], 0, path == "/tasks/distributed"
    params = filters | ({"limit": PAGE_ITEMS} if is_list else {})
    for _ in range(REQUESTS_MAX):
        began = time.perf_counter()
        page = call(node, "GET", f"{path}?{urlencode(params)}")
        times.append((time.perf_counter() - began) * 1000)
        found += len(page["items"]) if is_list else page["count"]
        if page["next_cursor"] is None or (is_list and found >= PAGE_ITEMS):
            break
        params = {name: value for name, value in params.items() if name != "count"} | {"cursor": page["next_cursor"]}
    return times, found


def searches(oldest: dict[str, Any]) -> dict[str, dict[str, Any]]:
    return {
        "newest": {},
        "top-level runs": {"top_level": True},
        "whole id": {"id": oldest["id"]},
        "beginning of an id": {"id": oldest["id"][:13]},
        "short id": {"id": oldest["id"][-8:]},
        "absent short id": {"id": "ffffffff"},
        "type": {"task_type": "invoice"},
        "status": {"status": "failed"},
        "common type, rare status": {"task_type": "type-1", "status": "failed"},
        "rare error code": {"error_code": "RareError"},
        "rare error code, failed": {"error_code": "RareError", "status": "failed,parked"},
        "oldest time range": {"created_before": oldest["created_at"]},
        "rare label": {"label": "customer=rare"},
        "absent label, with count": {"label": "customer=none", "count": True},
        "rare name": {"name": "quarterly"},
        "absent text": {"text": "nowhere"},
    }


def measure(node: Node, rounds: int) -> None:
    print(f"{sum(call(node, 'GET', '/cluster/status')['tasks'].values()):,} tasks are stored")
    oldest = call(node, "GET", "/tasks/distributed?status=failed&error_code=RareError")["items"][0]
    kinds = [(name, "/tasks/distributed", filters) for name, filters in searches(oldest).items()]
    with stalls_ms(node) as idle:
        time.sleep(2)
    print(f"{'search':<26}{'first page':>12}{'slowest':>10}{'all pages':>11}{'requests':>10}{'found':>7}{'stall':>9}")
    slowest = longest = 0.0
    for name, path, filters in [*kinds, ("groups of failures", "/tasks/failures", {})]:
        with stalls_ms(node) as stalls:
            runs = [follow(node, path, filters) for _ in range(rounds)]
        first, stall = [times[0] for times, _ in runs], max(stalls, default=0.0)
        times, found = sorted(runs, key=lambda run: sum(run[0]))[rounds // 2]
        slowest, longest = max(slowest, *first), max(longest, stall)
        row = f"{statistics.median(first):>9.0f} ms{max(first):>7.0f} ms{sum(times):>8.0f} ms{len(times):>10}{found:>7}"
        print(f"{name:<26}{row}{stall:>6.0f} ms", flush=True)
    print(f"slowest first page: {slowest:.0f} ms (target: 300 ms)")
    print(f"longest stall of the event loop: {longest:.0f} ms, and {max(idle):.0f} ms without searches")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=1_000_000, help="number of stored tasks (default: 1,000,000)")
    parser.add_argument("--data", type=Path, help="the node's data directory, which is kept and reused")
    parser.add_argument("--rounds", type=int, default=3, help="number of times that each search runs (default: 3)")
    given = parser.parse_args()
    with Cluster(1, data={"node-1": given.data.resolve()} if given.data else None, timers=QUICK_ELECTIONS) as cluster:
        fill(cluster.leader(), given.tasks)
        measure(cluster.leader(), max(1, given.rounds))


if __name__ == "__main__":
    main()
