"""A task that resumes after a wait goes back to the agent that ran it last, if that agent has room."""

import asyncio
import contextlib
import itertools
import uuid
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from taskquorum import Agent, AsyncClient, Context, Task
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster


@contextlib.asynccontextmanager
async def serving_agent(cluster: Cluster, slots: int, functions: dict[str, Callable[..., Any]]) -> AsyncIterator[Agent]:
    agent, stop = Agent(cluster.servers, id=uuid.uuid4().hex, slots=slots, drain_grace_s=0), asyncio.Event()
    for task_type, function in functions.items():
        agent.add(task_type, function)
    serving = asyncio.create_task(agent.serve(stop))
    try:
        yield agent
    finally:
        stop.set()
        await serving


@pytest.mark.slow
async def test_sequential_calls_come_back_to_the_same_agent(shared: Cluster) -> None:
    """The first agent always has more load, so the parent stays there only because the scheduler prefers its last agent."""
    agents, release = [], asyncio.Event()

    async def child(ctx: Context, number: int) -> int:
        return number

    async def busy(ctx: Context, data: Any) -> None:
        await release.wait()

    def parent_on(name: str) -> Callable[..., Any]:
        async def parent(ctx: Context, calls: int) -> None:
            await ctx.ask("Start?")
            for number in range(calls):
                await ctx.step("where", agents.append, name)
                await ctx.call(Task("child", number))

        return parent

    first = {"parent": parent_on("first"), "child": child, "busy": busy}
    async with AsyncClient(shared.servers) as client, serving_agent(shared, 4, first):
        for task in await client.submit_many([Task("busy"), Task("busy")]):
            await client.wait(task.id, until="running", timeout_s=30)
        parent = await client.submit(Task("parent", 200))
        await client.wait(parent.id, until="input_required", timeout_s=30)
        async with serving_agent(shared, 4, {"parent": parent_on("second"), "child": child, "probe": child}):
            await client.submit(Task("probe", 1), wait=True, timeout_s=30)
            await client.give_input(parent.id, True)
            state = await client.wait(parent.id, timeout_s=200)
        release.set()
    moves = sum(before != after for before, after in itertools.pairwise(["first", *agents]))
    assert state.succeeded and len(agents) == 200 and moves <= 4


async def test_a_task_does_not_wait_for_its_last_agent(shared: Cluster) -> None:
    release = asyncio.Event()

    async def blocker(ctx: Context, data: Any) -> None:
        await release.wait()

    async def asker(ctx: Context, data: Any) -> Any:
        return await ctx.ask("Go on?", schema={})

    async with AsyncClient(shared.servers) as client, serving_agent(shared, 1, {"asker": asker, "blocker": blocker}):
        task = await client.submit(Task("asker"))
        await client.wait(task.id, until="input_required", timeout_s=30)
        await client.wait((await client.submit(Task("blocker"))).id, until="running", timeout_s=30)
        async with serving_agent(shared, 1, {"asker": asker}):
            await client.give_input(task.id, "elsewhere")
            assert (await client.wait(task.id, timeout_s=30)).result == "elsewhere"
        release.set()
