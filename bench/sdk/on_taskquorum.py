"""The client and the agent for taskquorum. They use only the public SDK."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import urllib.request
from collections.abc import AsyncIterator
from typing import Any, Final

import uvloop

from bench.sdk.client import CHAIN, FAN, GRAPH_RUNS, SLOTS, Figures, Queue, main, median_ms, tune_collector
from taskquorum import Agent, AsyncClient, Context, Dag, Task

COMPLETED: Final = 'tasks{status="completed"}'


class Taskquorum(Queue):
    def __init__(self, client: AsyncClient, servers: str) -> None:
        self._client = client
        self._servers = servers.split(",")

    async def run(self, count: int) -> None:
        if count == 1:
            items = [await self._client.submit(Task("empty"), wait=True)]
        else:
            items = await self._client.submit_many([Task("empty") for _ in range(count)], wait=True)
        for item in items:
            if isinstance(item, Exception):
                raise item
            assert item.result == 1, item.raw

    async def counters(self) -> Figures:
        pages = [await _page_with_task_counts(server) for server in self._servers]
        return {
            "stored": max(metric(page, COMPLETED) for page in pages),
            "flushes": sum(metric(page, "flush_seconds_count") for page in pages),
        }

    async def graphs(self) -> Figures:
        """Also measures one durable submit, with tasks that no agent takes, as the unit for the other latencies."""
        client, untaken = self._client, []

        async def submit() -> None:
            untaken.append(await client.submit(Task("nobody")))

        chain = [Task("empty", name=f"t{at}", dependencies=[f"t{at - 1}"] if at else []) for at in range(CHAIN)]
        middle = [Task("empty", name=f"m{at}", dependencies=["first"]) for at in range(FAN)]
        fan = [Task("empty", name="first"), *middle, Task("empty", name="last", dependencies=[f"m{at}" for at in range(FAN)])]
        figures = {
            "submit_ms": await median_ms(100, submit),
            "chain_step_ms": await median_ms(GRAPH_RUNS, lambda: client.submit(Dag(chain), wait=True)) / CHAIN,
            "fan_out_ms": await median_ms(GRAPH_RUNS, lambda: client.submit(Dag(fan), wait=True)),
        }
        await asyncio.gather(*(client.cancel(task.id) for task in untaken))
        return figures


async def _page_with_task_counts(server: str) -> str:
    """Returns a node's metrics. A node that has just started has not counted its tasks yet, so this waits for the counts."""
    async with asyncio.timeout(30):
        while COMPLETED not in (page := await asyncio.to_thread(metrics_page, server)):
            await asyncio.sleep(0.1)
    return page


def metrics_page(server: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{server}/api/v1/metrics", timeout=30) as response:
        return str(response.read().decode())


def metric(page: str, name: str) -> float:
    """Returns the value of one series, whose name is given without the prefix `taskquorum_`."""
    found = re.search(rf"^taskquorum_{re.escape(name)} (\S+)$", page, re.MULTILINE)
    if found is None:
        raise KeyError(f"the node reports no metric taskquorum_{name}")
    return float(found[1])


@contextlib.asynccontextmanager
async def connect(servers: str, stored: int) -> AsyncIterator[Queue]:
    # A task takes about two revisions, so events are kept for as long as their tasks. A size limit below the default is never
    # reached here, but it makes a new leader start deleting at once.
    retention = {"tasks_max": stored, "events_max": 2 * stored, "tasks_bytes_max": 40 << 30}
    # The first tasks are submitted while the agents are starting, which the client would warn about.
    logging.getLogger("taskquorum.client").setLevel(logging.ERROR)
    async with AsyncClient(servers) as client:
        await client.put_document("settings", "", {"retention": retention})
        yield Taskquorum(client, servers)


async def empty(ctx: Context, data: Any) -> int:
    return 1


def work(servers: str) -> None:
    agent = Agent(servers, slots=SLOTS, drain_grace_s=5.0)
    agent.add("empty", empty)
    # The agent gets the same event loop and the same collector settings as the other systems' workers.
    asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())
    tune_collector()
    agent.run()


if __name__ == "__main__":
    main(connect, work)
