"""Keeps a cluster busy so that every dashboard view has content, for tests/ui and the manual's screenshots."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from taskquorum import Agent, AsyncClient, Client, Context, Dag, Task, TaskFailed

SPECIALISTS: Final = {
    "atlas": {"nlp": 0.9, "research": 0.8},
    "beryl": {"nlp": 0.7, "vision": 0.8},
    "cobalt": {"nlp": 0.6, "research": 0.5, "vision": 0.4},
}
TYPES: Final = ("search", "read", "summarise", "write", "check")
SUBMITS_PER_S: Final = 40


async def _work(ctx: Context, data: Any) -> Any:
    """Runs for the number of `seconds` in the task data, and reports its progress."""
    seconds = float((data or {}).get("seconds", 0.02))
    steps = max(10, int(seconds / 5))
    if seconds > 1:
        ctx.log(f"reading {data.get('topic', 'the sources')}")
    for step in range(steps):
        ctx.check()
        await asyncio.sleep(seconds / steps)
        if seconds > 1:
            ctx.progress((step + 1) / steps, f"part {step + 1} of {steps}")
    if (data or {}).get("fails"):
        ctx.log("the source is gone", level="error")
        raise TaskFailed("source_gone", "the page answered 404", retryable=False)
    return {"pages": 12, "topic": (data or {}).get("topic")}


@contextmanager
def at_work(urls: list[str]) -> Iterator[None]:
    """Runs three agents and a steady load of small tasks for the length of a block."""
    loop, stop = asyncio.new_event_loop(), asyncio.Event()
    agents = []
    for number, (name, capabilities) in enumerate(SPECIALISTS.items()):
        servers, node_id = urls[number:] + urls[:number], f"node-{number + 1}"
        agent = Agent(servers, id=name, capabilities=capabilities, slots=4, node_id=node_id, drain_grace_s=0.5)
        for task_type in TYPES:
            agent.task(task_type)(_work)
        agents.append(agent)

    async def submit() -> None:
        async with AsyncClient(urls) as client:
            while not stop.is_set():
                await client.submit_many([Task("check", {"topic": "links"}, labels={"batch": "links"})] * (SUBMITS_PER_S // 4))
                await asyncio.sleep(0.25)

    async def run() -> None:
        await asyncio.gather(submit(), *(agent.serve(stop) for agent in agents))

    thread = threading.Thread(target=lambda: loop.run_until_complete(run()))
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join(30)
        loop.close()


def report(seconds: float) -> Dag:
    """Builds a research graph that reads sources in parallel, summarises them, writes a report and checks it."""
    dag = Dag(labels={"report": "tides"})
    plan = dag.add(Task("search", {"seconds": seconds / 4}, name="find sources"))
    read = [
        dag.add(Task("read", {"seconds": seconds * (0.6 + number / 4), "topic": topic}, name=f"read {topic}"), after=[plan])
        for number, topic in enumerate(("tide tables", "turbine data", "costs", "permits"))
    ]
    merged = dag.add(Task("summarise", {"seconds": seconds}, name="summarise power"), after=read[:2])
    money = dag.add(Task("summarise", {"seconds": seconds / 2}, name="summarise money"), after=read[2:])
    written = dag.add(Task("write", {"seconds": seconds}, name="write report"), after=[merged, money])
    dag.add(Task("check", {"seconds": seconds / 2}, name="check figures"), after=[written])
    dag.add(Task("check", {"seconds": seconds / 2}, name="check sources"), after=[written, money])
    return dag


def fill(client: Client, seconds: float) -> dict[str, str]:
    """Creates content for every dashboard view, and returns the task ids by name. A graph task takes about `seconds`."""
    client.put_budget("research", {"tokens": 2_000_000, "money": 40_000_000})
    client.put_budget("tides", {"tokens": 250_000}, parent="research")
    client.put_quota("provider-a", requests_per_minute=600, concurrency=8)
    client.put_quota("provider-b", tokens_per_minute=90_000)
    handbook = Task("write", {"seconds": 300, "topic": "the handbook"}, writes=["doc:handbook"], priority=3)
    handbook.budget, handbook.cost_estimate = "tides", {"tokens": 90_000, "money": 4_000_000}
    first = client.submit(handbook)
    second = client.submit(Task("write", {"seconds": 60}, writes=["doc:*"], labels={"team": "docs"}))
    client.acquire_lock("nightly-report", "scheduler-1", ttl=600)
    client.acquire_lock("index", "indexer-2", ttl=600, mode="shared")
    nobody = client.submit(Task("read", {"topic": "scans"}, capabilities={"vision": 0.95}))
    failed = client.submit(Task("read", {"seconds": 0.1, "fails": True, "topic": "an old page"}))
    graph = client.submit(report(seconds))
    return {"running": first.id, "held": second.id, "nobody": nobody.id, "failed": failed.id, "graph": graph.id}
