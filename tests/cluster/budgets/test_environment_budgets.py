"""Tests that `TaskEnvironment` and a real node let the same steps run under a `max_cost`."""

import asyncio
import contextlib

import pytest

from taskquorum import BudgetExhausted, Retry, Task, TaskFailed
from taskquorum.testing import Crashed, TaskEnvironment

pytestmark = pytest.mark.cluster

ESTIMATE, LIMIT = {"tokens": 20}, {"tokens": 50}


def spender(calls):
    """Returns a task function that tries to make three paid calls, in the way that its data names."""

    async def spend(ctx, data):
        way, reported = data

        async def pay():
            calls.append(way)
            await asyncio.sleep(0.01)
            if reported:
                ctx.add_cost(**reported)
            if way == "retries":
                raise ConnectionError

        def step(key, **options):
            return ctx.step("pay", pay, key=key, estimate=ESTIMATE, match=None, **options)

        with contextlib.suppress(TaskFailed, ConnectionError):
            if way == "parallel":
                await asyncio.gather(*map(step, range(3)), return_exceptions=True)
            elif way in ("retries", "child"):
                await step(0, retry=Retry(attempts=3, backoff_s=0.001))
            else:
                for key in range(3):
                    await (ctx.call(Task(ctx.task_type, ["child", reported]), key=key) if way == "children" else step(key))

    return spend


@pytest.mark.parametrize("way", ["sequence", "parallel", "retries", "children"])
@pytest.mark.parametrize(("reported", "count"), [({}, 2), ({"pages": 1}, 2), ({"tokens": 20}, 2), ({"tokens": 5}, 3)])
def test_a_unit_that_a_step_does_not_report_is_charged_its_estimate(site, way, reported, count):
    on_node, in_memory = [], []
    assert site.run(spender(on_node), [way, reported], max_cost=LIMIT).succeeded
    spend = spender(in_memory)
    environment = TaskEnvironment(max_cost=LIMIT, task_type="spend", children={"spend": spend})
    environment.run(spend, [way, reported])
    assert (len(on_node), len(in_memory)) == (count, count)
    assert environment.cost == {unit: amount * count for unit, amount in reported.items()}


@pytest.mark.parametrize("inside", ["step", "sleep"])
@pytest.mark.parametrize(("limit", "outcome"), [(39, "exhausted"), (40, "done")])
def test_a_nested_step_or_a_suspension_needs_a_second_estimate(site, inside, limit, outcome):
    async def work(ctx, data):
        async def outer():
            await (ctx.step("inner", str, estimate=ESTIMATE) if inside == "step" else ctx.sleep(3_600))

        try:
            await ctx.step("outer", outer, estimate=ESTIMATE)
        except TaskFailed:
            return "exhausted"
        return "done"

    assert site.run(work, max_cost={"tokens": limit}).result == outcome
    assert TaskEnvironment(max_cost={"tokens": limit}).run(work) == outcome


def test_a_step_that_a_crash_interrupts_is_charged_its_estimate():
    async def work(ctx, data):
        await ctx.step("outer", lambda: ctx.step("inner", str), estimate=LIMIT)

    environment = TaskEnvironment(budget=LIMIT)
    with pytest.raises(Crashed):
        environment.run(work, crash_after="inner")
    with pytest.raises(BudgetExhausted):
        environment.run(work)
