"""Tests that an overdrawn budget stops steps without an estimate, and still lets a task save its work."""

import contextlib

import pytest

from taskquorum import BudgetExhausted, Retry
from taskquorum.testing import TaskEnvironment
from tests.support.replaying import assert_failed, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def search(ctx, pages, page):
    pages.append(page)
    ctx.add_cost(money="0.20 USD")


def research(pages):
    async def work(ctx, data):
        for page in range(6):
            await ctx.step("search", lambda page=page: search(ctx, pages, page))
        return len(pages)

    return work


def test_steps_without_an_estimate_stop_and_continue_with_a_higher_limit(site):
    task = site.run(research(pages := []), max_cost="0.50 USD")
    assert_failed(task, "budget_exhausted", "higher limit")
    assert pages == [0, 1, 2]
    site.client.retry(task.id, max_cost="2.00 USD")
    assert result_of(site.finish(task.id)) == 6 and pages == list(range(6))


def test_the_test_environment_stops_them_too():
    with pytest.raises(BudgetExhausted):
        TaskEnvironment(max_cost="0.50 USD").run(research(pages := []))
    assert pages == [0, 1, 2]


def test_a_handler_can_save_the_work(site):
    pages, saved = [], []

    async def work(ctx, data):
        try:
            await research(pages)(ctx, data)
        except BudgetExhausted:
            await ctx.step("summarize", len, "free")
            await ctx.effect("save", saved.extend, pages)

    assert site.run(work, max_cost="0.50 USD").succeeded and saved == [0, 1, 2]


def test_a_loop_that_ignores_the_error_pays_only_once_more(site):
    pages = []

    async def work(ctx, data):
        for page in range(20):
            with contextlib.suppress(BudgetExhausted):
                await ctx.step("search", lambda page=page: search(ctx, pages, page))

    assert site.run(work, max_cost="0.50 USD").succeeded and len(pages) == 4


def test_a_budget_that_asks_suspends_the_task(site):
    budget = site.prefix + "budget"
    site.client.put_budget(budget, {"money": "0.50 USD"}, when_exhausted="ask")
    task_id = site.submit(research(pages := []), budget=budget)
    until(lambda: site.client.budget(budget).get("question"), "the budget asks")
    assert pages == [0, 1, 2] and not site.client.get(task_id).ended
    site.client.put_budget(budget, {"money": "2.00 USD"}, when_exhausted="ask")
    assert result_of(site.finish(task_id)) == 6


def test_the_tries_of_a_step_stop_too(site):
    pages = []

    async def work(ctx, data):
        def fail():
            search(ctx, pages, 0)
            raise ConnectionError

        await ctx.step("search", fail, retry=Retry(attempts=9, backoff_s=0.001))

    assert_failed(site.run(work, max_cost="0.50 USD"), "budget_exhausted", "higher limit")
    assert len(pages) == 4
