"""Tests asyncio timeouts around sleeps and questions, which must expire or get a warning."""

import asyncio

import pytest

from taskquorum.agent.replay import waits
from tests.support.replaying import HOUR, assert_failed, assert_warned, leniently, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("form", ["timeout", "wait_for", "wait", "as_completed"])
@pytest.mark.parametrize("what", ["sleep", "question"])
def test_a_short_asyncio_timeout_around_a_wait_expires(site, form, what):
    async def work(ctx, data):
        waiting = asyncio.ensure_future(ctx.sleep(HOUR) if what == "sleep" else ctx.ask("Go?"))
        if form == "wait":
            return "done" if (await asyncio.wait([waiting], timeout=0.2))[0] else waiting.cancel() and "timed out"
        try:
            for done in asyncio.as_completed([waiting], timeout=0.2) if form == "as_completed" else ():
                return await done
            async with asyncio.timeout(0.2 if form == "timeout" else None):
                return await asyncio.wait_for(waiting, 0.2 if form == "wait_for" else None)
        except TimeoutError:
            waiting.cancel()
            return "timed out"

    assert result_of(site.reach(site.submit(work), "completed")) == "timed out"


@leniently
def test_a_long_asyncio_timeout_around_a_wait_gets_a_warning(site):
    async def work(ctx, data):
        async with asyncio.timeout(HOUR):
            await ctx.sleep(2 * HOUR)

    assert_warned(site.reach(site.submit(work), "delayed"), "timeout_not_durable", "ctx.timeout")


def test_a_long_asyncio_timeout_fails_the_task_until_it_is_replaced(site):
    limits = []

    async def work(ctx, data):
        await ctx.step("draft", int)
        async with (ctx.timeout if limits else asyncio.timeout)(HOUR):
            return await ctx.ask("Go?")

    task = site.run(work)
    assert_failed(task, "timeout_not_durable", "ctx.timeout")
    limits.append("durable")
    site.client.retry(task.id)
    assert result_of(site.finish(task.id, {"Go?": True})) is True


async def limited(form, waiting):
    """Returns the outcome of a wait, or "late" after an hour."""
    try:
        if form == "wait":
            done, _ = await asyncio.wait([waiting := asyncio.ensure_future(waiting)], timeout=HOUR)
            return waiting.result() if done else waiting.cancel() and "late"
        async with asyncio.timeout(HOUR if form == "timeout" else None):
            return await asyncio.wait_for(waiting, HOUR if form == "wait_for" else None)
    except TimeoutError:
        return "late"


def shown_question(site, task_id, prompt):
    until(lambda: (site.client.get(task_id).raw.get("waits_for") or {}).get("prompt") == prompt, f"the task asks {prompt}")
    return site.client.get(task_id)["waits_for"]["id"]


@pytest.mark.parametrize("form", ["timeout", "wait_for", "wait"])
@pytest.mark.parametrize("is_in_step", [False, True])
@pytest.mark.slow_cases
@leniently
def test_a_long_asyncio_timeout_expires_during_a_suspension_and_at_once_in_later_replays(site, form, is_in_step):
    reminders = []

    async def work(ctx, data):
        async def ask_thrice():
            first = await limited(form, ctx.ask("First?", schema={}))
            second = await limited(form, ctx.ask("Second?", schema={}))
            await ctx.step("remind", lambda: reminders.append(1))
            return [first, second, await limited(form, ctx.ask("Third?", schema={}))]

        return await (ctx.step("ask", ask_thrice) if is_in_step else ask_thrice())

    task_id = site.submit(work)
    for prompt in ("First?", "Second?"):
        shown_question(site, task_id, prompt)
        site.cluster.skip_time(HOUR + 1)
    question = shown_question(site, task_id, "Third?")
    site.cluster.skip_time(HOUR - 60)
    site.client.give_input(task_id, "yes", question=question)
    task = site.reach(task_id, "completed")
    assert (task.result, len(reminders)) == (["late", "late", "yes"], 1)
    assert {warning["code"] for warning in task["warnings"]} == {"timeout_not_durable"}


@leniently
def test_a_reminder_after_a_long_timeout_is_sent_once_while_the_question_stays_open(site):
    reminders = []

    async def work(ctx, data):
        question = asyncio.ensure_future(ctx.ask("Go?", schema={}))
        while not (await asyncio.wait([question], timeout=HOUR))[0]:
            await ctx.step("remind", lambda: reminders.append(1))
        return question.result()

    task_id = site.submit(work)
    for count in (1, 2):
        site.reach(task_id, "input_required")
        site.cluster.skip_time(HOUR + 1)
        until(lambda count=count: len(reminders) == count, "the reminder is sent")
    site.client.give_input(task_id, "yes", question=shown_question(site, task_id, "Go?"))
    assert (site.reach(task_id, "completed").result, len(reminders)) == ("yes", 2)


def test_a_branch_that_polls_with_a_long_timeout_does_not_wake_the_task(site):
    async def work(ctx, data):
        polling = asyncio.ensure_future(limited("wait_for", asyncio.Event().wait()))
        return [await ctx.ask("Go?", schema={}), polling.done()]

    question = shown_question(site, task_id := site.submit(work), "Go?")
    site.cluster.skip_time(2 * HOUR)
    site.client.give_input(task_id, "yes", question=question)
    assert site.reach(task_id, "completed").result == ["yes", False]


def test_a_task_that_waits_on_an_unknown_python_gets_a_warning(site, monkeypatch):
    monkeypatch.setattr(waits, "broken_probes", lambda: ("asyncio timeouts",))

    async def work(ctx, data):
        await ctx.sleep(HOUR)

    assert_warned(site.reach(site.submit(work), "delayed"), "python_unsupported", "cannot see asyncio timeouts")
