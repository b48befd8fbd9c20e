"""Compares the nodes' CPU time for a hit with that for a plain task: `python -m bench.reuse [--items N]`.

One `ctx.gather` runs its items without `reuse`, then with it, and then with it again, when every item is a hit.
"""

from __future__ import annotations

import argparse
import sys
import time
from typing import Any, Final

from bench.cluster import WarmCluster
from bench.processes import cpu_seconds
from taskquorum import Agent, Client, Context, Task
from tests.support.process import Process
from tests.support.waiting import until

LIMIT_S: Final = 540.0
WARM_ITEMS: Final = 2_000


async def item(_ctx: Context, number: int) -> int:
    return 2 * number


async def job(ctx: Context, data: dict[str, Any]) -> int:
    results = await ctx.gather(Task("item", number, reuse=data["reuse"]) for number in range(data["items"]))
    return sum(result == 2 * number for number, result in enumerate(results))


def run_agent(servers: str, role: str) -> None:
    agent = Agent(servers, slots=1 if role == "job" else 500)
    agent.task(job if role == "job" else item)
    agent.run()


def measure(cluster: WarmCluster, client: Client, worker: Process, items: int) -> None:
    client.submit(Task("job", {"items": WARM_ITEMS, "reuse": None}), wait=True, timeout_s=LIMIT_S)
    nodes = [node.pid for node in cluster.alive]
    for name, reuse in (("plain task", None), ("first run with reuse", "v1"), ("hit", "v1")):
        began = time.monotonic()
        nodes_before_s = cpu_seconds(nodes)
        agent_before_s = cpu_seconds([worker.pid])
        state = client.submit(Task("job", {"items": items, "reuse": reuse}), wait=True, timeout_s=LIMIT_S)
        assert state.result == items, state.raw
        nodes_us = 1e6 * (cpu_seconds(nodes) - nodes_before_s) / items
        agent_us = 1e6 * (cpu_seconds([worker.pid]) - agent_before_s) / items
        wall_us = 1e6 * (time.monotonic() - began) / items
        print(f"{name}: {wall_us:.0f} µs, with {nodes_us:.0f} µs of CPU in the nodes and {agent_us:.0f} µs in the items' agent")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--items", type=int, default=100_000)
    parser.add_argument("--agent", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.agent:
        run_agent(*options.agent)
        return
    with WarmCluster(3) as cluster, Client(cluster.servers) as client:
        command = [sys.executable, "-m", "bench.reuse", "--agent", cluster.servers]
        agents = [Process([*command, role], cluster.directory / f"{role}.log") for role in ("job", "item")]
        try:
            for agent in agents:
                agent.start()
            until(lambda: len(client.agents().items) == len(agents), "the agents have registered")
            measure(cluster, client, agents[1], options.items)
        finally:
            for agent in agents:
                agent.kill()


if __name__ == "__main__":
    main()
