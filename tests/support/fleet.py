"""Runs an agent and a client on the test's event loop, and defines task functions that an isolated process can import."""

import asyncio
import threading
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from taskquorum import Agent, AsyncClient, Context, Task, TaskState
from tests.support.cluster import Cluster

QUICK = {"max_attempts": 5, "backoff_ms": 1}


class Fleet:
    """A client for one test's agent. Task types get a unique prefix, so that tests do not take each other's tasks."""

    def __init__(self, client: AsyncClient, prefix: str) -> None:
        self.client, self.prefix = client, prefix

    def task(self, kind: str, data: Any = None, **options: Any) -> Task:
        return Task(self.prefix + kind, data, **{"retry": QUICK, **options})

    async def run(self, kind: str, data: Any = None, **options: Any) -> TaskState:
        return await self.client.submit(self.task(kind, data, **options), wait=True, timeout_s=60)

    async def reaches(self, task_id: str, status: str) -> TaskState:
        answer = await self.client.link.call(
            "GET", f"/tasks/distributed/{task_id}", params={"wait_ms": "30000", "until": status}, wait_ms=30_000
        )
        assert answer.body["status"] == status, answer.body
        return TaskState(answer.body)


@asynccontextmanager
async def fleet_of(cluster: Cluster, *functions: Callable[..., Any], slots: int = 4, **options: Any) -> AsyncIterator[Fleet]:
    prefix, stop = uuid.uuid4().hex[:8] + "-", asyncio.Event()
    agent = Agent(cluster.servers, slots=slots, drain_grace_s=0, **options)
    for function in functions:
        agent.add(prefix + function.__name__, function)
    serving = asyncio.create_task(agent.serve(stop))
    try:
        async with AsyncClient(cluster.servers) as client:
            yield Fleet(client, prefix)
    finally:
        stop.set()
        await serving


@contextmanager
def agent_in_thread(agent: Agent) -> Iterator[None]:
    loop, stop = asyncio.new_event_loop(), asyncio.Event()

    def serve() -> None:
        # Like `Agent.run`, this cancels the tasks that libraries have left behind. They would otherwise fail a later test.
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(agent.serve(stop))

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join(30)


def sibling(ctx: Context, kind: str, data: Any = None, **options: Any) -> Task:
    """A task for another function of the same fleet."""
    return Task(ctx.task_type[:9] + kind, data, **options)


async def double(ctx: Context, number: int) -> int:
    return 2 * number


def supervise(ctx: Context, rounds: int) -> Any:
    """Awaits two child tasks per round, and discards its recorded steps every fifth round."""
    state = ctx.checkpoint or {"round": 0, "sum": 0}
    while state["round"] < rounds:
        found = ctx.gather(sibling(ctx, "double", state["round"] + n) for n in range(2))
        state = {"round": state["round"] + 1, "sum": state["sum"] + sum(found) + ctx.step("one", int, 1)}
        if state["round"] % 5 == 0:
            ctx.save_checkpoint(state, forget_steps=True)
    return state["sum"]
