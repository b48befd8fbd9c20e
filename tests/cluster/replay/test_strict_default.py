"""Tests that replay is strict with no option set, and that the remedy of each error works for the task that has failed."""

import uuid

import pytest

from taskquorum import Retry, TaskFailed
from tests.support.replaying import HOUR, assert_failed, assert_warned, flaky, result_of

pytestmark = pytest.mark.cluster


def sending(sent, kind, options):
    async def work(ctx, data):
        await getattr(ctx, kind)("send", sent.append, uuid.uuid4().hex, **options)
        await ctx.ask("Go on?")
        return "done"

    return work


@pytest.mark.parametrize("kind", ["step", "effect"])
def test_match_none_rescues_a_task_whose_argument_varies(site, kind):
    sent, options = [], {}
    task = site.run(sending(sent, kind, options), answers={"Go on?": True})
    assert_failed(task, "step_changed", "match=None")
    options["match"] = None
    site.client.retry(task.id)
    assert result_of(site.finish(task.id)) == "done" and len(sent) == 1


def test_an_agent_without_strict_replay_rescues_a_task(site):
    work = sending(sent := [], "step", {})
    task = site.run(work, answers={"Go on?": True})
    site.stop_agents()
    site.serve(work, strict_replay=False)
    site.client.retry(task.id)
    assert site.finish(task.id).result == "done" and len(sent) == 1


@pytest.mark.parametrize("option", [None, True])
def test_a_task_that_began_leniently_finishes_leniently_unless_the_agent_insists(site, option):
    work = sending(sent := [], "step", {})
    site.serve(work, strict_replay=False)
    task_id = site.submit(work)
    site.reach(task_id, "input_required")
    site.stop_agents()
    site.serve(work, strict_replay=option)
    task = site.finish(task_id, {"Go on?": True})
    (assert_failed if option else assert_warned)(task, "step_changed", "send")
    assert task.succeeded is not option and len(sent) == 1


def test_a_changed_currency_fails_before_the_wrong_result(site):
    currencies = ["EUR"]

    async def work(ctx, data):
        amount = await ctx.step("convert", lambda currency: {"EUR": 100, "JPY": 16_000}[currency], currencies[-1])
        await ctx.ask("Go on?")
        return f"{amount} {currencies[-1]}"

    task = site.run(work, answers=lambda prompt: currencies.append("JPY") or True)
    assert_failed(task, "step_changed", "convert", "retry it from that step")
    site.client.retry(task.id, from_step=site.number_of(task.id, "convert"))
    assert result_of(site.finish(task.id, {"Go on?": True})) == "16000 JPY"


@pytest.mark.parametrize("remedy", ["a manual retry", "retry="])
def test_a_step_in_finally_after_a_transient_error(site, remedy):
    fetch = flaky(1)

    async def work(ctx, data):
        try:
            return await ctx.step("fetch", fetch, retry=Retry(backoff_s=0) if remedy == "retry=" else None)
        finally:
            await ctx.step("log", int)

    task = site.run(work)
    if remedy == "a manual retry":
        assert_failed(task, "step_failed", "retry the task")
        site.client.retry(task.id)
        task = site.finish(task.id)
    assert result_of(task) == "ok"


@pytest.mark.parametrize("from_step", [None, 1])
def test_an_effect_that_has_refused_its_arguments_runs_with_corrected_data(site, from_step):
    paid = []

    def charge(amount):
        if amount < 0:
            raise TaskFailed("negative", retryable=False)
        paid.append(amount)

    async def work(ctx, data):
        await ctx.effect("charge", charge, await ctx.step("price", int, data))
        await ctx.sleep(HOUR)

    task = site.run(work, -5)
    site.client.retry(task.id, data=5, from_step=from_step)
    assert result_of(site.finish(task.id)) is None and paid == [5]


def test_taking_the_time_in_finally_does_not_make_an_error_final(site):
    fetch = flaky(1)

    async def work(ctx, data):
        try:
            result = await ctx.step("fetch", fetch)
        finally:
            await ctx.now()
        await ctx.sleep(HOUR)
        return result

    assert result_of(site.run(work)) == "ok"


def test_a_question_in_a_loop_does_not_repeat_the_payments_of_its_effect(site):
    paid = []

    async def work(ctx, data):
        async def pay_all(sizes):
            for size in sizes:
                if await ctx.ask(size):
                    paid.append(size)

        await ctx.effect("pay", pay_all, ["small", "large"])

    assert_failed(site.run(work, answers=lambda prompt: True), "question_in_effect", "move the wait")
    assert not paid
