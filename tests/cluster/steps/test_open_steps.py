"""Tests `ctx.open_step`, which framework adapters use to open and close a step in separate calls."""

import asyncio
from collections import Counter

import pytest

from tests.support.replaying import HOUR, assert_failed, in_both_modes, result_of

pytestmark = pytest.mark.cluster


@in_both_modes
def test_an_open_step_runs_its_block_once_in_each_of_its_forms(site):
    ran = Counter()

    async def work(ctx, data):
        async with ctx.open_step("block") as block:
            if not block.is_recorded:
                ran["block"] += 1
                block.result = (1, 2)
        hooks = await ctx.open_step("hooks")
        if not hooks.is_recorded:
            ran["hooks"] += 1
            await hooks.close("closed")
        with pytest.raises(KeyError, match="gone"):
            failing = await ctx.open_step("failing")
            ran["failing"] += 1
            await failing.fail(KeyError("gone"))
        with pytest.raises(KeyError, match="lost"):
            async with ctx.open_step("raising"):
                ran["raising"] += 1
                raise KeyError("lost")
        in_thread = await asyncio.to_thread(plain, ctx)
        await ctx.sleep(HOUR)
        return [block.result, hooks.result, in_thread]

    def plain(ctx):
        with ctx.open_step("plain") as step:
            if not step.is_recorded:
                ran["plain"] += 1
                step.result = ctx.step("inner", int, "7")
        return step.result

    assert result_of(site.run(work)) == [[1, 2], "closed", 7]
    assert ran == dict.fromkeys(["block", "hooks", "failing", "raising", "plain"], 1)


@in_both_modes
def test_an_open_step_records_what_an_async_generator_streams(site):
    streams = []

    async def stream(ctx, prompt):
        async with ctx.open_step("model", match=prompt) as step:
            if step.is_recorded:
                for word in step.result:
                    yield word
                return
            streams.append(prompt)
            step.result = []
            for word in prompt.split():
                await asyncio.sleep(0)
                step.result.append(word)
                yield word

    async def work(ctx, data):
        words = [word for prompt in ("a b", "c d") for word in [one async for one in stream(ctx, prompt)]]
        await ctx.sleep(HOUR)
        return words

    assert result_of(site.run(work)) == list("abcd") and streams == ["a b", "c d"]


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
def test_an_open_step_can_ask(site, is_async):
    async def work(ctx, data):
        found = []
        for command in ("ls", "drop"):
            async with ctx.open_step("tool") as step:
                if not step.is_recorded:
                    step.result = [command, await ctx.ask("Allowed?")]
            found.append(step.result)
        return found

    def plain(ctx, data):
        found = []
        for command in ("ls", "drop"):
            with ctx.open_step("tool") as step:
                if not step.is_recorded:
                    step.result = [command, ctx.ask("Allowed?")]
            found.append(step.result)
        return found

    answers = iter([True, False])
    assert result_of(site.run(work if is_async else plain, answers=lambda _: next(answers))) == [["ls", True], ["drop", False]]


@in_both_modes
def test_a_task_can_ask_between_opening_and_closing_a_step(site):
    """A framework's hooks open a step before a tool and close it afterwards, and the tool asks for approval."""

    async def work(ctx, data):
        step = await ctx.open_step("tool")
        if not step.is_recorded:
            with pytest.raises(RuntimeError, match=r"step\.inside"):
                await ctx.ask("Allowed?", schema={})
            with step.inside():
                answer = await ctx.ask("Allowed?", schema={})
            await step.close(answer)
        await ctx.sleep(HOUR)
        return step.result

    task_id = site.submit(work)
    assert result_of(site.finish(task_id, {"Allowed?": "yes"}, patience_s=5)) == "yes"


def test_open_steps_take_turns_in_a_quota_and_settle_their_cost(site):
    site.client.put_quota(site.prefix + "model", concurrency=1)
    inside, most = set(), []

    async def work(ctx, data):
        async def call(number):
            async with ctx.open_step("model", key=number, quota=site.prefix + "model", estimate={"tokens": 50}) as step:
                if not step.is_recorded:
                    inside.add(number)
                    await asyncio.sleep(0.02)
                    most.append(len(inside))
                    inside.remove(number)
                    ctx.add_cost(tokens=10)

        await asyncio.gather(*map(call, range(3)))
        ctx.add_cost(tokens=0)
        await ctx.sleep(HOUR)

    result_of(site.run(work, **site.budget()))
    assert most == [1, 1, 1] and site.tokens_spent() == 30


@in_both_modes
def test_an_open_step_that_was_cancelled_is_not_run_again(site):
    ran = []

    async def work(ctx, data):
        # An attempt's first step waits until the cluster has confirmed the start, which can take longer than the timeout.
        await ctx.step("first", int)
        with pytest.raises(TimeoutError):
            async with ctx.timeout(0.2), ctx.open_step("model"):
                ran.append(1)
                await asyncio.Event().wait()
        await ctx.sleep(HOUR)

    result_of(site.run(work))
    assert ran == [1]


def test_a_function_that_raises_between_opening_and_closing_a_step_is_retried(site):
    async def work(ctx, data):
        step = await ctx.open_step("model")
        if ctx.attempt == 1:
            raise OSError("the hook that closes the step is never called")
        return await step.close("text")

    assert result_of(site.finish(site.submit(work), patience_s=5)) == "text"


def test_closing_a_step_without_await_fails_the_task_and_names_the_step(site):
    async def work(ctx, data):
        step = await ctx.open_step("model")
        step.close("text")

    assert_failed(site.run(work), "not_awaited", "model")
