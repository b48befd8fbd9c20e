"""Tests the budgets that are created on first use from the `each` of their parent."""

import asyncio

import pytest

from taskquorum import InvalidError, NotFoundError, Task
from tests.support.replaying import assert_failed, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


async def spends(ctx, tokens):
    async def call():
        await asyncio.sleep(0.01)
        ctx.add_cost(tokens=tokens)

    await ctx.step("call", call, estimate={"tokens": tokens})


def spent(site, name):
    return site.client.budget(name)["units"]["tokens"]["spent"]


def test_twenty_children_stay_within_their_customers_limit_and_resume(site):
    async def turn(ctx, data):
        await ctx.gather(*(site.task(spends, 10) for _ in range(20)))
        ctx.session.append("done")

    site.serve(turn, spends, slots=21)
    plan = site.prefix + "support"
    site.client.put_budget(plan, {"tokens": 1_000}, each={"tokens": 95}, period="month", when_exhausted="ask")
    task_id = site.submit(turn, session=plan, budget=f"{plan}/acme")
    until(lambda: "question" in site.client.budget(f"{plan}/acme") and spent(site, f"{plan}/acme") == 90, "the budget asks")
    assert result_of(site.run(spends, 10, budget=f"{plan}/other")) is None
    assert spent(site, f"{plan}/acme") == 90
    site.client.answer_budget(f"{plan}/acme", {"tokens": 105})
    assert site.finish(task_id).succeeded
    assert [spent(site, name) for name in (f"{plan}/acme", f"{plan}/other", plan)] == [200, 10, 210]


def test_a_customer_can_be_read_before_its_first_task_and_given_its_own_limit(site):
    plan = site.prefix + "support"
    shown = site.client.put_budget(plan, each={"tokens": 5, "money": "1.00 USD"}, period="day", timezone="Europe/Berlin")
    assert site.client.put_document("budgets", plan, shown)["each"] == {"money": 1_000_000, "tokens": 5}
    unused = site.client.budget(f"{plan}/new")
    assert (unused["version"], unused["automatic"], unused["parent"], unused["timezone"]) == (0, True, plan, "Europe/Berlin")
    assert_failed(site.run(spends, 6, budget=f"{plan}/new"), "budget_exhausted")
    own = site.client.put_budget(f"{plan}/new", {"tokens": 6})
    assert (own["parent"], own["period"], "automatic" in own) == (plan, "day", False)
    assert site.run(spends, 6, budget=f"{plan}/new").succeeded


def test_other_names_are_still_unknown(site):
    plan = site.prefix + "plain"
    site.client.put_budget(plan, {"tokens": 5})
    with pytest.raises(NotFoundError):
        site.client.budget(f"{plan}/1")
    with pytest.raises(InvalidError, match="unknown_budget"):
        site.client.submit(Task("job", budget=f"{plan}/1"))
    with pytest.raises(InvalidError, match="'each'"):
        site.client.put_budget(plan)


def test_a_waiting_task_continues_when_each_is_raised(site):
    plan = site.prefix + "support"
    site.client.put_budget(plan, each={"tokens": 5}, when_exhausted="ask")
    task_id = site.submit(spends, 10, budget=f"{plan}/acme")
    until(lambda: "question" in site.client.budget(f"{plan}/acme"), "the budget asks")
    site.client.put_budget(plan, each={"tokens": 10}, when_exhausted="ask")
    assert site.finish(task_id).succeeded
