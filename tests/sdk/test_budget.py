"""Tests how an attempt records costs, reserves them in advance, and is stopped when its budget is exhausted."""

from __future__ import annotations

import json
from typing import Any

import pytest

from taskquorum import Agent, AsyncClient, BudgetExhausted, Context, Task
from taskquorum.common.lease import Lease

from .fake import fake_servers
from .test_agent import running
from .test_cli import run


async def test_an_attempt_can_reserve_more_until_the_budget_is_exhausted() -> None:
    """With 100 tokens left, the first 60 are granted and the next 60 are not. The task fails, and its cost is recorded."""
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.tokens_left = 100
        agent = Agent(servers[0].url, slots=2)

        @agent.task("async")
        async def spends(ctx: Context, data: Any) -> Any:
            ctx.add_cost(tokens=10, calls=1)
            await ctx.spend(tokens=60)
            ctx.add_cost(tokens=60)
            await ctx.spend(tokens=60)

        @agent.task("plain")
        def stops(ctx: Context, data: Any) -> Any:
            with pytest.raises(BudgetExhausted):
                ctx.spend(tokens=1_000)
            return "short"

        async with running(agent):
            failed = await client.submit(Task("async"), wait=True)
            completed = await client.submit(Task("plain"), wait=True)
        assert failed.error == {"code": "budget_exhausted", "message": failed["error"]["message"], "retryable": False}
        assert (failed["cost"], cluster.tokens_left) == ({"tokens": 70, "calls": 1}, 40)
        assert (completed.result, completed["cost"]) == ("short", None)


async def test_a_running_attempt_is_notified_when_its_budget_is_exhausted() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url)

        @agent.task("long")
        def long(ctx: Context, data: Any) -> Any:
            while not ctx.over_budget:
                ctx.wait(0.01)
            return "came to an end"

        async with running(agent):
            task = await client.submit(Task("long"))
            await cluster.until(lambda: cluster.tasks[task.id]["status"] == "running")
            cluster.commands.append({"kind": "budget", "task_id": task.id, "epoch": 1, "reason": "no tokens left"})
            assert (await client.wait(task.id, timeout_s=10)).result == "came to an end"


def test_a_context_without_an_agent_cannot_spend() -> None:
    context = Context({"task_id": "t", "epoch": 1, "quota": "openai"}, {}, Lease(), lambda: None)
    assert (context.quota, context.over_budget) == ("openai", False)
    with pytest.raises(RuntimeError, match="not connected to an agent"):
        context.spend(tokens=1)
    for wrong, error in ((0.5, TypeError), (-1, ValueError)):
        with pytest.raises(error):
            context.add_cost(tokens=wrong)  # type: ignore[arg-type]


def test_a_task_serializes_its_budget_estimate_and_quotas() -> None:
    wire = Task("t", budget="b", cost_estimate={"tokens": 5}, quotas=["openai", "azure"]).to_wire()
    assert wire == {"task_type": "t", "budget": "b", "cost_estimate": {"tokens": 5}, "quotas": ["openai", "azure"]}


async def test_budget_put_sets_a_limit_for_each_unit() -> None:
    async with fake_servers() as (cluster, servers):
        await run("budget", "put", "part", "tokens=5", "money=7", "parent=whole", server=servers[0])
        assert cluster.budgets == {"part": {"limits": {"tokens": 5, "money": 7}, "parent": "whole"}}
        out, _ = await run("budget", "get", "part", "--json", server=servers[0])
        assert json.loads(out)["parent"] == "whole"
