"""Measures how quickly `taskquorum.testing` starts a cluster: `python -m bench.local_cluster [--runs N]`.

Each run starts a `LocalCluster` and an agent, and completes a task that sleeps for an hour. The exit code is 1 if the median
start time misses its target.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from typing import Any, Final

import psutil

from taskquorum import Agent, Context, Task
from taskquorum.testing import LocalCluster

READY_S_MAX: Final = 2.0


async def sleeper(ctx: Context, data: Any) -> None:
    await ctx.sleep(3600)


def measure() -> dict[str, float]:
    """Runs one typical test and returns the duration of each phase in seconds."""
    figures, last = {}, time.monotonic()

    def lap(name: str) -> None:
        nonlocal last
        figures[name], last = time.monotonic() - last, time.monotonic()

    agent = Agent()
    agent.task(sleeper)
    with LocalCluster() as cluster:
        lap("ready")
        # Unlike wall time, CPU time is comparable on a busy machine.
        figures["processor time of the node until then"] = sum(sum(one.cpu_times()[:2]) for one in psutil.Process().children())
        cluster.start_agent(agent)
        lap("agent registered")
        task = cluster.client.submit(Task("sleeper"))
        cluster.wait_for(task.id, "delayed")
        lap("first task asleep")
        cluster.skip_time(3600)
        cluster.wait_for(task.id, "completed")
        lap("hour skipped, task completed")
    lap("stopped")
    return figures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=5)
    runs = [measure() for _ in range(max(1, parser.parse_args().runs))]
    for name in runs[0]:
        seconds = [run[name] for run in runs]
        print(f"{name:40} median {statistics.median(seconds):5.2f} s, at most {max(seconds):5.2f} s")
    return int(statistics.median(run["ready"] for run in runs) > READY_S_MAX)


if __name__ == "__main__":
    sys.exit(main())
