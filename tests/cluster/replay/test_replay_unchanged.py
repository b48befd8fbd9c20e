"""Tests that task functions written for earlier releases, which had no single journal, still work."""

import asyncio
import contextlib
import contextvars
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import taskquorum
from tests.support.replaying import HOUR, leniently, result_of

pytestmark = pytest.mark.cluster


async def double(ctx, number):
    return 2 * number


@pytest.mark.parametrize("how", ["asyncio.run", "run_until_complete", "gather"])
@pytest.mark.slow_cases
def test_a_plain_function_runs_an_async_step_on_a_loop_of_its_own(site, how):
    calls = []

    @taskquorum.step
    async def fetch(page):
        calls.append(page)
        return page.upper()

    async def in_branch():
        return (await asyncio.gather(fetch("a")))[0]

    def work(ctx, data):
        if how == "run_until_complete":
            with contextlib.closing(asyncio.new_event_loop()) as loop:
                text = loop.run_until_complete(fetch("a"))
        else:
            text = asyncio.run(fetch("a") if how == "asyncio.run" else in_branch())
        ctx.sleep(HOUR)
        return text

    assert result_of(site.run(work)) == "A" and calls == ["a"]


def test_a_thread_hands_an_async_step_to_the_loop_of_its_function(site):
    @taskquorum.step
    async def fetch(page):
        return page.upper()

    async def work(ctx, data):
        loop = asyncio.get_running_loop()
        return await asyncio.to_thread(lambda: asyncio.run_coroutine_threadsafe(fetch("a"), loop).result())

    assert result_of(site.run(work)) == "A"


def test_a_plain_function_waits_durably_on_a_loop_of_its_own(site):
    async def main(ctx):
        found = await asyncio.gather(ctx.call(site.task(double, 2)), ctx.step("three", int, "3"), ctx.sleep(HOUR))
        return [*found, await ctx.ask("Go?")]

    def work(ctx, data):
        return asyncio.run(main(ctx))

    site.serve(work, double)
    assert result_of(site.run(work, answers={"Go?": True})) == [4, 3, None, True]


@pytest.mark.parametrize("kind", ["step", "effect", "child", "question"])
@leniently
def test_an_argument_that_varies_does_not_repeat_the_call(site, kind):
    calls = []

    def record(*arguments):
        calls.append(1)
        return "done"

    async def work(ctx, data):
        request = f"request {uuid.uuid4()} at {time.time()}"
        if kind == "child":
            found = await ctx.call(site.task(record, request))
        elif kind == "question":
            found = await ctx.ask(request, name="approval", schema={})
        else:
            found = await getattr(ctx, kind)("send", record, request)
        await ctx.sleep(HOUR)
        return found

    site.serve(work, record)
    assert site.run(work, answers=record).result == "done" and calls == [1]


def test_a_question_without_await_still_suspends_the_task(site):
    passed = []

    async def work(ctx, data):
        ctx.ask("Go?", schema={})
        passed.append(ctx.input)
        await ctx.step("go", int)
        ctx.save_checkpoint("gone")
        await ctx.sleep(HOUR)
        return ctx.checkpoint

    assert result_of(site.run(work, answers={"Go?": "yes"})) == "gone" and passed == ["yes", "yes"]


def test_a_polling_loop_that_fails_until_it_is_ready_finishes(site):
    polls = []

    def poll():
        polls.append(1)
        if len(polls) < 4:
            raise LookupError("not ready")
        return "ready"

    async def work(ctx, data):
        for _ in range(10):
            with contextlib.suppress(LookupError):
                return await ctx.step("poll", poll)
            await ctx.sleep(HOUR)

    assert result_of(site.run(work)) == "ready"


def test_a_message_list_that_the_steps_change_does_not_disturb_the_replay(site):
    async def work(ctx, data):
        messages = []
        for turn in range(3):
            messages.append(await ctx.step("model", len, messages))
            messages.append(await ctx.ask(f"Turn {turn}?", schema={}))
        return messages

    assert result_of(site.run(work, answers=str.lower)) == [0, "turn 0?", 2, "turn 1?", 4, "turn 2?"]


def test_keyed_branches_in_a_thread_pool_await_children(site):
    def work(ctx, data):
        def branch(number):
            return ctx.step("add", sum, [1, ctx.call(site.task(double, number), key=number)], key=number)

        with ThreadPoolExecutor(3) as pool:
            return [one.result() for one in [pool.submit(contextvars.copy_context().run, branch, n) for n in range(5)]]

    site.serve(work, double)
    assert result_of(site.run(work)) == [1, 3, 5, 7, 9]


@pytest.mark.parametrize("wait", ["child", "question", "sleep"])
def test_a_heartbeat_in_the_background_does_not_keep_the_only_slot(site, wait):
    async def work(ctx, data):
        async def beat():
            for _ in range(10_000):
                ctx.progress(0.5)
                await asyncio.sleep(0.05)

        heartbeat = asyncio.create_task(beat())
        try:
            await {"child": lambda: ctx.call(site.task(double, 2)), "question": lambda: ctx.ask("Go?")}.get(
                wait, lambda: ctx.sleep(HOUR)
            )()
        finally:
            heartbeat.cancel()

    site.serve(work, double, slots=1)
    assert site.finish(site.submit(work), {"Go?": True}, patience_s=10).succeeded


def test_children_get_a_semaphore_that_their_waiting_parent_was_holding(site):
    """Suspending the parent unwinds its function, which releases shared resources such as a connection pool."""
    connections = asyncio.Semaphore(1)

    async def child(ctx, number):
        async with connections:
            return number

    async def work(ctx, data):
        async with connections:
            return [await ctx.call(site.task(child, number)) for number in range(20)]

    site.serve(work, child)
    assert result_of(site.run(work)) == list(range(20))


def test_closing_or_cancelling_an_unstarted_step_is_not_an_error(site):
    @taskquorum.step
    async def fetch(page):
        return page

    async def work(ctx, data):
        fetch("closed").close()
        asyncio.create_task(fetch("cancelled")).cancel()
        return await ctx.step("last", int, "1")

    assert site.run(work).result == 1


def test_a_step_that_a_background_task_runs_at_the_end_does_not_fail_the_task(site):
    async def work(ctx, data):
        background = asyncio.create_task(ctx.step("metrics", int))
        return background.done()

    assert site.run(work).result is False


@leniently
def test_a_step_may_run_in_only_one_attempt(site):
    async def work(ctx, data):
        if ctx.attempt == 1:
            await ctx.step("greet", int)
        await ctx.sleep(HOUR)
        return await ctx.step("work", int, "2")

    assert site.run(work).result == 2


def test_a_function_that_skips_to_its_checkpoint_keeps_its_keyed_results(site):
    calls = []

    async def work(ctx, data):
        done = ctx.checkpoint or []
        for page in "abc"[len(done) :]:
            await ctx.step("fetch", calls.append, page, key=page)
            done.append(await ctx.ask(f"Keep {page}?", schema={}))
            await ctx.save_checkpoint(done)
        return done

    assert result_of(site.run(work, answers=lambda prompt: prompt[5])) == calls == list("abc")
