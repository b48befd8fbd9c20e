"""Tests quotas and budgets for individual steps, including budgets that ask for a raise when they are exhausted."""

import asyncio
import time
import types
import uuid
from collections import Counter

import pytest

import taskquorum
from taskquorum import AsyncClient, ConflictError, Dag
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.replay.reservations import Reservations
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of

pytestmark = pytest.mark.cluster


def call_model(tokens: int) -> int:
    taskquorum.current().add_cost(tokens=tokens)
    return tokens


async def tokens_of(client: AsyncClient, budget: str) -> tuple[int, int]:
    unit = (await client.budget(budget))["units"]["tokens"]
    return unit["spent"], unit["reserved"]


async def question_of(client: AsyncClient, budget: str, after: int = 0) -> dict:
    async with asyncio.timeout(30):
        while (question := (await client.budget(budget)).get("question")) is None or question["id"] <= after:
            pass
    return question


@pytest.mark.slow
async def test_a_quota_counts_calls_and_not_tasks(shared: Cluster) -> None:
    """With 10 requests per minute and 15 tasks of 5 calls each, 10 calls run at once and the eleventh has to wait."""
    quota, calls, tenth = uuid.uuid4().hex, [], asyncio.Event()

    async def call():
        calls.append(time.monotonic())
        if len(calls) == 11:
            tenth.set()

    async def react(ctx, data):
        for _ in range(5):
            await ctx.step("think", call, quota=quota)

    async with fleet_of(shared, react, slots=20) as fleet:
        await fleet.client.put_quota(quota, requests_per_minute=10)
        before = time.monotonic()
        tasks = await fleet.client.submit_many([fleet.task("react") for _ in range(15)])
        await asyncio.wait_for(tenth.wait(), 30)
        assert calls[10] - before > 5.5, "the quota refills by one request every 6 s"
        for task in tasks:
            await fleet.client.link.call("POST", f"/tasks/{task.id}/cancel", json={"mode": "kill"})
        assert (await fleet.client.quota(quota))["running"] == 0


async def test_concurrent_calls_are_limited_even_if_the_task_itself_uses_the_quota(shared: Cluster) -> None:
    quota, running, most = uuid.uuid4().hex, Counter(), []

    async def call():
        running["now"] += 1
        most.append(running["now"])
        await fleet.client.quota(quota)  # Awaiting a request gives other calls the chance to start.
        running["now"] -= 1
        return call_model(3)

    async def work(ctx, data):
        return sum(await asyncio.gather(*(ctx.step("ask", call, quota=quota, estimate={"tokens": 9}) for _ in range(70))))

    async with fleet_of(shared, work) as fleet:
        await fleet.client.put_quota(quota, concurrency=2)
        tasks = await asyncio.gather(fleet.run("work", quotas=[quota]), fleet.run("work", quotas=[quota]))
        shown = await fleet.client.quota(quota)
    assert [task.result for task in tasks] == [210, 210] and max(most) == 2 and shown["running"] == 0
    assert shown["this_minute"]["tokens"] == 3 * shown["this_minute"]["requests"] <= 420


async def test_a_429_closes_the_quota_for_all_and_costs_nothing(shared: Cluster) -> None:
    name, calls, refused = uuid.uuid4().hex, [], asyncio.Event()

    class RateLimitError(Exception):
        response = types.SimpleNamespace(status_code=429, headers={"Retry-After": "2"})

    async def call(who):
        calls.append((who, time.monotonic()))
        if len(calls) == 1:
            refused.set()
            raise RateLimitError
        return call_model(7)

    async def work(ctx, who):
        return [await ctx.step("ask", call, who, quota=name, estimate={"tokens": 100}), ctx.attempt]

    async with fleet_of(shared, work) as fleet:
        await fleet.client.put_quota(name)
        await fleet.client.put_budget(name, {"tokens": 1000})
        terms = {"budget": name, "cost_estimate": {"tokens": 100}}
        first = asyncio.create_task(fleet.run("work", "first", **terms))
        await refused.wait()
        while not (await fleet.client.quota(name))["closed_until"] and not first.done():
            pass
        assert (await fleet.run("work", "second", **terms)).result == (await first).result == [7, 1]
        assert await tokens_of(fleet.client, name) == (14, 0)
    assert all(at - calls[0][1] > 1.8 for _, at in calls[1:]) and len(calls) == 3


async def test_steps_draw_on_the_tasks_estimate_and_nothing_is_paid_twice(shared: Cluster) -> None:
    """The task's estimate equals the whole budget. It still fits after each suspension, and only its calls are charged."""
    budget = uuid.uuid4().hex

    async def child(ctx, data):
        ctx.add_cost(tokens=0)

    async def work(ctx, data):
        for _ in range(3):
            await ctx.step("ask", call_model, 30, estimate={"tokens": 35})
            await ctx.call(taskquorum.Task(ctx.task_type[:9] + "child", cost_estimate={"tokens": 0}))
        await ctx.step("unestimated", call_model, 4)

    async with fleet_of(shared, work, child) as fleet:
        await fleet.client.put_budget(budget, {"tokens": 100})
        task = await fleet.run("work", budget=budget, cost_estimate={"tokens": 100})
        assert task.succeeded and task.raw["steps"]["cost"] == {"tokens": 94}
        assert await tokens_of(fleet.client, budget) == (94, 0)


async def test_a_graph_resumes_after_a_retry_with_a_raised_budget(shared: Cluster) -> None:
    budget, paid = uuid.uuid4().hex, []

    async def work(ctx, name):
        for number in range(2):
            await ctx.step("ask", lambda number=number: paid.append((name, number)) or call_model(10), estimate={"tokens": 10})

    async with fleet_of(shared, work) as fleet:
        await fleet.client.put_budget(budget, {"tokens": 35})
        estimate = {"cost_estimate": {"tokens": 1}}
        tasks = [fleet.task("work", "a", name="a", **estimate), fleet.task("work", "b", name="b", dependencies=["a"], **estimate)]
        graph = await fleet.client.submit(Dag(tasks, budget=budget), wait=True, timeout_s=30)
        assert graph.status == "failed" and "budget_exhausted" in str(graph.error)
        await fleet.client.retry(graph.id, budget={"tokens": 40})
        assert (await fleet.client.wait(graph.id, timeout_s=30)).succeeded
        assert await tokens_of(fleet.client, budget) == (40, 0) and len(paid) == len(set(paid)) == 4


async def test_an_exhausted_budget_asks_once_and_a_raise_resumes_the_oldest_tasks(shared: Cluster) -> None:
    budget, order = uuid.uuid4().hex, []

    async def work(ctx, number):
        await ctx.step("ask", lambda: order.append(number) or call_model(10), estimate={"tokens": 10})

    async with fleet_of(shared, work, slots=1) as fleet:
        client = fleet.client
        await client.put_budget(budget, {"tokens": 15}, when_exhausted="ask")
        tasks = [
            await client.submit(fleet.task("work", n, budget=budget, cost_estimate={"tokens": 10 * (n != 1)})) for n in range(4)
        ]
        question = await question_of(client, budget)
        assert (question["unit"], question["missing"], order) == ("tokens", 5, [0])
        while (await client.get(tasks[1].id)).raw.get("steps") is None or (await client.get(tasks[1].id)).status != "ready":
            pass
        await client.answer_budget(budget, {"tokens": 15}, question=question["id"])
        with pytest.raises(ConflictError):
            await client.answer_budget(budget, {"tokens": 15}, question=question["id"])
        assert [(await client.wait(task.id, timeout_s=30)).succeeded for task in tasks[1:3]] == [True, True]
        assert sorted(order) == [0, 1, 2], "the oldest tasks must get the budget"
        await question_of(client, budget, question["id"])
        await client.answer_budget(budget, {})
        assert (await client.wait(tasks[3].id, timeout_s=30)).error["code"] == "budget_exhausted"


@pytest.mark.parametrize(("has_started", "charged"), [(False, 0), (True, 500)])
async def test_a_cancelled_step_is_charged_its_estimate_only_if_it_has_started(
    shared: Cluster, monkeypatch: pytest.MonkeyPatch, has_started: bool, charged: int
) -> None:
    stalled, begin = asyncio.Event(), Journal.begin

    async def stall():
        stalled.set()
        await asyncio.Event().wait()

    async def begin_with_late_response(journal, fields, wait_ms):
        response = await begin(journal, fields, wait_ms)
        return response if has_started else await stall()

    async def work(ctx, data):
        step = asyncio.ensure_future(ctx.step("ask", stall, estimate={"tokens": 500}))
        await stalled.wait()
        step.cancel()
        await asyncio.wait([step])

    monkeypatch.setattr(Journal, "begin", begin_with_late_response)
    async with fleet_of(shared, work) as fleet:
        await fleet.client.put_budget(budget := uuid.uuid4().hex, {"tokens": 1_000})
        assert (await fleet.run("work", budget=budget)).succeeded
        assert await tokens_of(fleet.client, budget) == (charged, 0)


async def test_a_step_that_has_not_started_when_its_attempt_ends_costs_nothing(
    shared: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    granted, begin = asyncio.Event(), Journal.begin

    async def begin_with_late_response(journal, fields, wait_ms):
        if fields["name"] == "waits":
            await granted.wait()
            return {"held_back": "budget"}
        await begin(journal, fields, wait_ms)
        granted.set()
        await asyncio.Event().wait()

    async def work(ctx, data):
        if granted.is_set():
            return
        await asyncio.gather(
            ctx.step("granted", call_model, 1, estimate={"tokens": 500}),
            ctx.step("waits", call_model, 1, estimate={"tokens": 600}),
        )

    monkeypatch.setattr(Journal, "begin", begin_with_late_response)
    monkeypatch.setattr(Reservations, "_working", lambda self, call: False)  # Otherwise the second step waits for the first.
    async with fleet_of(shared, work) as fleet:
        await fleet.client.put_budget(budget := uuid.uuid4().hex, {"tokens": 2_000})
        assert (await fleet.run("work", budget=budget)).succeeded
        assert await tokens_of(fleet.client, budget) == (0, 0)
