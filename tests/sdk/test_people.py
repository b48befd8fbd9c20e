"""Tests agents that ask questions and bid."""

from __future__ import annotations

import asyncio
from typing import Any

from taskquorum import Agent, AsyncClient, Bid, Context, Task

from .fake import fake_servers
from .test_agent import running


async def test_a_question_suspends_the_task_and_the_answer_resumes_it(url: str, client: AsyncClient) -> None:
    """The checkpoint is saved before the task is suspended. When the function runs again, it gets both it and the answer."""
    agent = Agent(url)

    @agent.task("pay")
    async def pay(ctx: Context, data: Any) -> Any:
        if ctx.checkpoint is None:
            ctx.save_checkpoint({"total": 5})
        return {"approved": await ctx.ask("Pay?"), "checkpoint": ctx.checkpoint}

    async with running(agent):
        task = (await client.submit(Task("pay"))).id
        [question] = (await client.wait(task, until="input_required", timeout_s=30)).questions
        assert (question["prompt"], question["name"]) == ("Pay?", "Pay?")
        await client.give_input(task, True)
        ended = await client.wait(task, timeout_s=30)
    assert ended.result == {"approved": True, "checkpoint": {"total": 5}}
    assert agent.counts.failed == agent.counts.lost == 0


async def test_a_question_passes_through_code_that_catches_exceptions(url: str, client: AsyncClient) -> None:
    agent = Agent(url)

    @agent.task("pay")
    def pay(ctx: Context, data: Any) -> Any:
        try:
            return [ctx.ask("Pay?", schema={"type": "boolean"}), ctx.wait_for_signal("paid"), ctx.input]
        except Exception as error:
            raise AssertionError("a question is not a failure") from error

    async with running(agent):
        task = (await client.submit(Task("pay"))).id
        await client.wait(task, until="input_required", timeout_s=30)
        await client.give_input(task, True)
        await client.wait(task, until="input_required", timeout_s=30)
        await client.signal("paid", 7, task_id=task)
        assert (await client.wait(task, timeout_s=30)).result == [True, 7, 7]


async def test_a_question_inside_a_task_group_suspends_the_task(url: str, client: AsyncClient) -> None:
    agent = Agent(url)

    @agent.task("pay")
    async def pay(ctx: Context, data: Any) -> Any:
        async def ask() -> Any:
            return await ctx.ask("Pay?")

        async with asyncio.TaskGroup() as group:
            answer = group.create_task(ask())
        return answer.result()

    async with running(agent):
        task = (await client.submit(Task("pay"))).id
        await client.wait(task, until="input_required", timeout_s=30)
        await client.give_input(task, True)
        assert (await client.wait(task, timeout_s=30)).result is True


async def test_each_call_for_bids_is_answered_once_by_the_function_for_its_type() -> None:
    async with fake_servers() as (cluster, servers):
        agent, asked = Agent(servers[0].url), []

        @agent.task("t")
        async def work(ctx: Context, data: Any) -> None: ...

        @agent.bid("t")
        def bid(call: Any) -> Bid | str:
            asked.append(call.task_id)
            return Bid(p90_ms=10, cost=call.data) if call.data else "nothing to do"

        @agent.bid("broken")
        async def broken(call: Any) -> Bid:
            raise KeyError("x")

        kinds = [("1", "t", 3), ("2", "t", 0), ("3", "other", 1), ("4", "broken", 1)]
        cluster.calls = [
            {"task_id": task, "round": 1, "about": "deadline", "task_type": kind, "task_data": data} for task, kind, data in kinds
        ]
        async with running(agent):
            async with asyncio.timeout(10):
                await cluster.until(lambda: len(cluster.bids) == 4)
        bids = {bid["task_id"]: bid for bid in cluster.bids}
        assert bids["1"] == {"task_id": "1", "round": 1, "p90_ms": 10, "cost": 3, "start_ms": 0, "valid_ms": 60_000}
        assert [bids[task]["refuse"] for task in ("2", "3", "4")] == [
            "nothing to do",
            "this agent has no bid function for this task type",
            "KeyError: 'x'",
        ]
        assert sorted(asked) == ["1", "2"]
