"""Measures the rate of plain tasks, and of tasks that take turns on one claim: `python -m bench.claims`.

A burst is one short measurement: it submits some tasks and waits until the last has finished.

To compare with another build, pass the path of its Python. The two builds then alternate their bursts, because the host's speed
changes within seconds. The other build must be optimised, so do not use the one from `make earlier`.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from bench.cluster import WarmCluster
from taskquorum import Agent, AsyncClient, Context, Task

CLUSTERS: Final = 4
"""A comparison is repeated this many times, each time on new clusters."""
BURSTS: Final = 10
"""How many times each case is measured on one cluster."""
BATCH_TASKS: Final = 250
CASES: Final = {
    "plain": (Task("plain"), 2_500),
    "one claim": (Task("plain", writes=["document"]), 100),
    "one claim and a step": (Task("step", writes=["document"]), 50),
    "one claim and a key": (Task("update", writes=["state/count"]), 50),
}
"""For each case: the task to submit, and how many of these tasks make up one burst."""
WORKER_OPTION: Final = "--worker"


async def run_bursts(servers: str) -> None:
    """Reads names of cases from standard input. For each name, runs one burst and prints the tasks per second."""

    async def plain(_ctx: Context, _data: Any) -> None:
        pass

    async def step(ctx: Context, _data: Any) -> None:
        await ctx.step("work", asyncio.sleep, 0)

    async def update(ctx: Context, _data: Any) -> None:
        await ctx.step("write", client.kv_put, "count", await ctx.read("count") + 1)

    agent = Agent(servers, slots=200)
    for function in (plain, step, update):
        agent.add(function.__name__, function)
    stop = asyncio.Event()
    async with AsyncClient(servers) as client, asyncio.TaskGroup() as group:
        group.create_task(agent.serve(stop))
        await client.kv_put("count", 0)
        while line := await asyncio.to_thread(sys.stdin.readline):
            task, count = CASES[line.strip()]
            began = time.monotonic()
            for batch in itertools.batched([task] * count, BATCH_TASKS, strict=False):
                submitted = await client.submit_many(batch)
                assert (await client.wait(submitted[-1].id, timeout_s=60)).succeeded
            print(count / (time.monotonic() - began), flush=True)
        stop.set()


@contextlib.contextmanager
def warm_build(python: str) -> Iterator[Callable[[str], float]]:
    """Starts a cluster and an agent with the given Python, and warms them up.

    Yields a function that takes the name of a case, runs one burst, and returns the tasks per second.
    """
    command = [python, "-m", "bench.claims", WORKER_OPTION]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:

        def rate_of(case: str) -> float:
            assert worker.stdin is not None and worker.stdout is not None
            print(case, file=worker.stdin, flush=True)
            return float(worker.stdout.readline())

        for case in CASES:
            rate_of(case)
        yield rate_of


def measure() -> None:
    with warm_build(sys.executable) as rate_of:
        for case in CASES:
            print(f"{case}: {statistics.median(rate_of(case) for _ in range(BURSTS)):.0f} tasks a second")


def compare(other_python: str) -> None:
    ratios: dict[str, list[float]] = {case: [] for case in CASES}
    for _ in range(CLUSTERS):
        with warm_build(sys.executable) as own, warm_build(other_python) as other:
            for number in range(BURSTS):
                order = (other, own) if number % 2 else (own, other)
                for case, values in ratios.items():
                    rates = {rate_of: rate_of(case) for rate_of in order}
                    values.append(rates[own] / rates[other])
    for case, values in ratios.items():
        low, median, high = statistics.quantiles(values)
        print(f"{case}: {median:.2f} times the other rate (quartiles {low:.2f} and {high:.2f})")


def main() -> None:
    match sys.argv[1:]:
        case []:
            measure()
        case [option] if option == WORKER_OPTION:
            with WarmCluster(3) as cluster:
                asyncio.run(run_bursts(cluster.leader().url))
        case [other_python]:
            compare(other_python)
        case _:
            raise SystemExit(__doc__)


if __name__ == "__main__":
    main()
