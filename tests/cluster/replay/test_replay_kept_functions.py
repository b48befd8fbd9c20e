"""Tests task functions that the agent keeps in memory while they wait."""

import asyncio
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from taskquorum import StepFailed
from taskquorum.agent.replay.waits import KEEP_FROM_ENTRIES
from taskquorum.agent.runner import kept_functions
from tests.support.replaying import HOUR, assert_failed, in_both_modes, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


async def double(ctx, number):
    return 2 * number


async def fill_journal(ctx):
    await asyncio.gather(*(ctx.step("pad", int, number) for number in range(KEEP_FROM_ENTRIES)))


@pytest.mark.parametrize("is_async", [True, False])
def test_sequential_children_on_one_slot_do_not_replay_the_parent_each_time(site, is_async, monkeypatch):
    monkeypatch.setattr(kept_functions, "HOLDING_S", kept_functions.KEEP_S)  # A slow machine must not cause an eviction.
    starts = []

    async def work(ctx, count):
        starts.append(1)
        return [await ctx.call(site.task(double, number)) for number in range(count)]

    def plain(ctx, count):
        starts.append(1)
        return [ctx.call(site.task(double, number)) for number in range(count)]

    site.serve(work, plain, double, slots=1)
    assert result_of(site.run(work if is_async else plain, 30)) == list(range(0, 60, 2))
    assert len(starts) <= KEEP_FROM_ENTRIES + 1


def test_a_kept_function_reports_to_its_current_attempt(site):
    starts, fences = [], []

    async def work(ctx, data):
        starts.append(ctx.attempt)
        await fill_journal(ctx)
        await ctx.save_checkpoint("first")
        await ctx.ask("First?", schema={})
        ctx.log("after the first answer")
        await ctx.step("write", lambda: fences.append(ctx.fence))
        seen = ctx.checkpoint
        ctx.save_checkpoint("second")
        await ctx.ask("Second?", schema={})
        await ctx.step("write", lambda: fences.append(ctx.fence))
        return [seen, ctx.checkpoint, ctx.input, ctx.attempt]

    task = site.run(work, answers=str.lower)
    assert result_of(task) == ["first", "second", "second?", 3] and starts == [1]
    assert fences[0] < fences[1] == task["epoch"]
    assert "after the first answer" in [line["text"] for line in site.client.logs(task.id, attempt=2)]


def test_a_kept_function_releases_a_semaphore_that_its_child_needs(site, monkeypatch):
    monkeypatch.setattr(kept_functions, "KEEP_S", HOUR)
    browser = asyncio.Semaphore()

    async def child(ctx, data):
        async with browser:
            return "page"

    async def work(ctx, data):
        await fill_journal(ctx)
        async with browser:
            return await ctx.call(site.task(child))

    site.serve(work, child)
    assert result_of(site.run(work)) == "page"


def test_a_fence_that_was_read_before_a_wait_is_not_stale_after_it(site):
    async def work(ctx, data):
        fence = ctx.fence
        await fill_journal(ctx)
        await ctx.ask("Go?")
        return fence

    task = site.run(work, answers={"Go?": True})
    assert result_of(task) == task["epoch"]


@in_both_modes
@pytest.mark.parametrize("event", ["eviction", "agent stops", "agent drains"])
def test_a_kept_function_is_replayed_when_it_cannot_continue(site, event, monkeypatch):
    log, unwound = [], []
    if event == "eviction":
        monkeypatch.setattr(kept_functions, "KEEP_S", 0.01)

    async def work(ctx, data):
        await fill_journal(ctx)
        ctx.add_cost(tokens=10)
        try:
            await ctx.step("use", log.append, await ctx.ask("Go?", schema={}))
        finally:
            unwound.append(ctx.attempt)
            await ctx.step("destroy", log.append, "destroy")

    agent = site.serve(work)
    task_id = site.submit(work, **site.budget())
    site.reach(task_id, "input_required")
    if event == "agent drains":
        site.client.drain_agent(agent.config.id)
    else:
        site.stop_agents() if event == "agent stops" else None
        until(lambda: unwound, "the kept function to unwind")
    site.serve(work)
    result_of(site.finish(task_id, {"Go?": "use"}))
    site.stop_agents()
    assert log == ["use", "destroy"] and sorted(unwound) == [1, 2] and site.tokens_spent() == 10


@pytest.mark.parametrize("change", ["data", "from_step"])
def test_a_kept_function_is_discarded_after_a_manual_retry(site, change):
    drafts = iter(["first", "second"])

    async def work(ctx, customer):
        await fill_journal(ctx)
        draft = await ctx.step("draft", next, drafts)
        await ctx.ask("Send?", deadline=datetime.now(UTC) + timedelta(seconds=0.3 if ctx.attempt == 1 else 60))
        return [customer, draft]

    task = site.run(work, "rob")
    assert_failed(task, "input_timeout")
    site.client.retry(task.id, **({"data": "bob"} if change == "data" else {"from_step": site.number_of(task.id, "draft")}))
    assert site.finish(task.id, {"Send?": True}).result == (["bob", "first"] if change == "data" else ["rob", "second"])


def test_a_kept_function_gets_the_error_of_its_child_and_is_retried_after_its_own(site):
    calls = Counter()

    def broken(ctx, data):
        raise OSError("always")

    async def work(ctx, data):
        await fill_journal(ctx)
        with pytest.raises(StepFailed):
            await ctx.call(site.task(broken))
        await ctx.step("fallback", calls.update, ["fallback"])
        calls["end"] += 1
        if calls["end"] == 1:
            raise OSError("again")

    site.serve(work, broken)
    assert site.run(work).succeeded and calls == {"fallback": 1, "end": 2}
