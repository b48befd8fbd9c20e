"""Maps trivial items with one `ctx.gather` on three nodes with 1 GiB each: `python -m bench.maps [SIZE ...] [--faults]`.

Each size gets a new cluster. The same agents first run plain tasks from `submit_many`, for comparison. With `--faults`, one item
in a hundred fails, the leader and the parent's agent are killed, and a retry then runs the failed items.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from bench.cluster import WarmCluster
from taskquorum import Agent, Client, Context, StepFailed, Task, TaskFailed
from tests.support.process import Process
from tests.support.waiting import until

SIZES: Final = (10_000, 100_000, 1_000_000)
FAULTS_SIZE: Final = 100_000
PLAIN_TASKS_MAX: Final = 100_000
WARM_TASKS: Final = 2_000
FAILS_EVERY: Final = 100
LIMIT_S: Final = 540.0
RUNS_VARIABLE: Final = "BENCH_RUNS_FILE"


async def item(_ctx: Context, number: int) -> int:
    return 2 * number


async def fragile_item(_ctx: Context, number: int) -> int:
    runs = Path(os.environ[RUNS_VARIABLE])
    with runs.open("a") as file:
        print(number, file=file)
    if number % FAILS_EVERY == 0 and not runs.with_suffix(".fixed").exists():
        raise TaskFailed("unreadable", retryable=False)
    return 2 * number


async def job(ctx: Context, data: dict[str, Any]) -> dict[str, int]:
    results = await ctx.gather((Task(data["type"], number) for number in range(data["size"])), return_exceptions=True)
    right = sum(result == 2 * number for number, result in enumerate(results))
    return {"right": right, "failed": sum(isinstance(result, StepFailed) for result in results)}


def run_agent(servers: str, role: str) -> None:
    agent = Agent(servers, slots=1 if role == "parent" else 500)
    for function in (job,) if role == "parent" else (item, fragile_item):
        agent.task(function)
    agent.run()


@contextlib.contextmanager
def started(cluster: WarmCluster, role: str) -> Iterator[Process]:
    command = [sys.executable, "-m", "bench.maps", "--agent", cluster.servers, role]
    agent = Process(command, cluster.directory / f"{role}.log")
    agent.start()
    try:
        yield agent
    finally:
        agent.kill()


def peak_mib(process: Process) -> int:
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) >> 10


def seconds_for_plain(client: Client, count: int) -> float:
    began = time.monotonic()
    for batch in itertools.batched(range(count), 1_000, strict=False):
        last = client.submit_many([Task("item", number) for number in batch])[-1]
    assert client.wait(last.id, timeout_s=LIMIT_S).succeeded
    return time.monotonic() - began


def seconds_for_map(client: Client, size: int) -> float:
    began = time.monotonic()
    state = client.submit(Task("job", {"type": "item", "size": size}), wait=True, timeout_s=LIMIT_S)
    assert state.result == {"right": size, "failed": 0}, state.raw
    return time.monotonic() - began


def measure(cluster: WarmCluster, client: Client, parent: Process, size: int) -> None:
    seconds_for_map(client, WARM_TASKS)
    count = min(size, PLAIN_TASKS_MAX)
    plain_us = 1e6 * seconds_for_plain(client, count) / count
    item_us = 1e6 * seconds_for_map(client, size) / size
    print(
        f"{size:,} items: {item_us:.0f} µs each, {item_us / plain_us:.2f} times a plain task ({plain_us:.0f} µs). Peak memory: "
        f"{max(map(peak_mib, cluster.alive))} MiB in a node, {peak_mib(parent)} MiB in the parent's agent",
        flush=True,
    )


def survive_faults(cluster: WarmCluster, client: Client, parent: Process, size: int) -> None:
    task = client.submit(Task("job", {"type": "fragile_item", "size": size}))
    until(lambda: client.get(task.id).raw["progress"] > 0.3, "a part of the items has finished", LIMIT_S)
    cluster.leader().kill()
    parent.kill()
    parent.start()
    failed = len(range(0, size, FAILS_EVERY))
    assert client.wait(task.id, timeout_s=LIMIT_S).result == {"right": size - failed, "failed": failed}
    runs = Path(os.environ[RUNS_VARIABLE])
    runs.with_suffix(".fixed").touch()
    client.retry(task.id)
    assert client.wait(task.id, timeout_s=LIMIT_S).result == {"right": size, "failed": 0}
    expected = Counter(range(size)) + Counter(range(0, size, FAILS_EVERY))
    repeated = (Counter(map(int, runs.read_text().split())) - expected).total()
    print(f"{size:,} items under faults: every result is right after the retry of {failed:,}, and {repeated} others ran again")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes", type=int, nargs="*")
    parser.add_argument("--faults", action="store_true")
    parser.add_argument("--agent", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.agent:
        run_agent(*options.agent)
        return
    for size in options.sizes or ([FAULTS_SIZE] if options.faults else SIZES):
        with WarmCluster(3, settings=f"memory_bytes = {1 << 30}\n") as cluster, Client(cluster.servers) as client:
            os.environ[RUNS_VARIABLE] = str(cluster.directory / "runs")
            with started(cluster, "parent") as parent, started(cluster, "items"):
                until(lambda: len(client.agents().items) == 2, "the agents have registered")
                (survive_faults if options.faults else measure)(cluster, client, parent, size)


if __name__ == "__main__":
    main()
