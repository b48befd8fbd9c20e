"""Measures how long the dashboard takes to open a run with many steps: `python -m bench.run_view`.

Each measurement starts with an empty browser cache, and ends with the first frame after all steps have been read.
"""

import argparse
import asyncio
import statistics
import sys
from typing import Final

from taskquorum import Agent, Client, Context, Task
from tests.support.browser import Watched, browser, missing
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.fleet import agent_in_thread

STEPS_AT_ONCE: Final = 250
OPENED_MS: Final = """(count) => document.querySelector('.run-summary [data-key=Steps] dd')?.textContent === count
    && document.querySelector('[role=treeitem]') && performance.now()"""


async def many_steps(ctx: Context, data: dict[str, int]) -> None:
    async def call_model() -> str:
        ctx.add_cost(tokens=120, money=700)
        return "x" * data["result_bytes"]

    for first in range(0, data["steps"], STEPS_AT_ONCE):
        await asyncio.gather(*(ctx.step("model", call_model) for _ in range(min(STEPS_AT_ONCE, data["steps"] - first))))


def measure(steps: int, result_bytes: int, repeats: int) -> list[float]:
    """Returns the milliseconds from the start of each navigation until the run is on screen."""
    times = []
    with Cluster(1, timers=PRODUCT_TIMERS) as cluster, browser() as chromium, Client(cluster.leader().url) as client:
        agent = Agent(cluster.leader().url)
        agent.add("many_steps", many_steps)
        with agent_in_thread(agent):
            task = client.submit(Task("many_steps", {"steps": steps, "result_bytes": result_bytes}), wait=True, timeout_s=300)
        for _ in range(repeats):
            watched = Watched(chromium, cluster.leader().url, viewport={"width": 1280, "height": 800})
            watched.page.goto(f"{watched.url}/ui/#/tasks/{task.id}", wait_until="commit")
            times.append(float(watched.page.wait_for_function(OPENED_MS, arg=f"{steps:,}").json_value()))
            watched.close()
    return times


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--steps", type=int, default=5_000)
    parser.add_argument("--result-bytes", type=int, default=500, help="size of each step's result")
    parser.add_argument("--repeats", type=int, default=7)
    given = parser.parse_args()
    if missing():
        print(missing(), file=sys.stderr)
        return 1
    times = measure(given.steps, given.result_bytes, given.repeats)
    print(
        f"A run of {given.steps:,} steps with results of {given.result_bytes:,} bytes opens in "
        f"{statistics.median(times):.0f} ms (median of {len(times)}; {min(times):.0f} to {max(times):.0f} ms)."
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
