"""Tests `ctx.sleep` and `ctx.timeout` inside a step's function."""

import asyncio

import pytest

from taskquorum import Retry, TaskFailed, current
from taskquorum.testing import TaskEnvironment


def run(function):
    task = TaskEnvironment(fail_on_warnings=True)
    return task.run(function), task


async def poll():
    first = await current().step("look", str, 1)
    await current().sleep(3600)
    return first + await current().step("look", str, 2)


def poll_in_thread():
    first = current().step("look", str, 1)
    current().sleep(3600)
    return first + current().step("look", str, 2)


@pytest.mark.parametrize("function", [poll, poll_in_thread])
def test_a_step_can_sleep(function):
    async def job(ctx, data):
        return await ctx.step("poll", function)

    result, task = run(job)
    assert (result, task.sleeps) == ("12", [3600])
    assert TaskEnvironment(strict_replay=True).run_with_crashes(job) == "12"


@pytest.mark.parametrize(("wait", "limit_s"), [(lambda: current().sleep(3600), 60), (lambda: asyncio.sleep(3600), 0.2)])
def test_a_time_limit_expires_inside_a_step(wait, limit_s):
    async def limited():
        try:
            async with current().timeout(limit_s):
                await wait()
        except TimeoutError:
            return "too slow"

    async def job(ctx, data):
        found = await ctx.step("limited", limited)
        await ctx.sleep(60)
        return found

    assert run(job)[0] == "too slow"


def test_a_step_with_a_time_limit_is_not_cut_off_by_a_suspension():
    calls = []

    async def limited():
        async with current().timeout(3600):
            calls.append(1)
            await asyncio.wait_for(asyncio.Event().wait(), 1.5)

    async def job(ctx, data):
        await asyncio.gather(ctx.step("limited", limited), ctx.sleep(60), return_exceptions=True)

    run(job)
    assert calls == [1]


def test_each_retry_of_a_step_gets_a_new_time_limit():
    errors = [ConnectionError()]

    async def limited():
        async with current().timeout(100):
            await current().sleep(70, key=len(errors))
            if errors:
                raise errors.pop()
        return "done"

    async def job(ctx, data):
        return await ctx.step("limited", limited, retry=Retry(attempts=2, backoff_s=0))

    assert TaskEnvironment().run(job) == "done"


def test_an_effect_that_sleeps_needs_verify():
    async def job(ctx, data):
        return await ctx.effect("poll", poll, verify=data and (lambda: False))

    assert TaskEnvironment(strict_replay=True).run(job, True) == "12"
    with pytest.raises(TaskFailed, match=r"calls ctx\.sleep"):
        TaskEnvironment(strict_replay=True).run(job)
