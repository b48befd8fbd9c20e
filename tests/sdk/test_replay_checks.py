"""Tests that `check_replay` and `run_with_crashes` find faulty programs and accept correct ones."""

import asyncio
import itertools
import time

import pytest

from taskquorum import Task, TaskFailed
from taskquorum.testing import InputRequired, ReplayMismatch, TaskEnvironment


def test_the_check_names_the_argument_and_the_line():
    async def one(ctx):
        await ctx.step("send", lambda text, sent_at: text, "hi", time.time_ns())

    async def job(ctx, data):
        await asyncio.gather(one(ctx))

    (task := TaskEnvironment(check_replay=True)).run(job)
    (warning,) = task.warnings
    assert warning["code"] == "replay_differs" and "argument 2 ('sent_at')" in warning["message"]
    assert f"{__file__}:{one.__code__.co_firstlineno + 1}" in warning["message"]
    with pytest.raises(TaskFailed, match="sent_at"):
        TaskEnvironment(check_replay=True, fail_on_warnings=True).run(job)


@pytest.mark.parametrize("forgets", [False, True])
def test_the_check_repeats_no_work_and_no_output(forgets):
    calls = []

    async def job(ctx, data):
        async with ctx.timeout(60):
            await ctx.step("setup", str, data.pop())
        for page in range(ctx.checkpoint or 0, 2):
            await ctx.effect("page", calls.append, page)
            await ctx.save_checkpoint(page + 1, forget_steps=forgets)
        ctx.log("logged")
        ctx.emit("emitted")
        ctx.add_cost(tokens=1)
        await ctx.step("last", calls.append, "last")
        await ctx.expand([Task("next")])

    (task := TaskEnvironment(check_replay=True)).run(job, [1, 2])
    assert (calls, task.warnings, task.logs, task.output) == ([0, 1, "last"], [], ["logged"], ["emitted"])
    assert (task.cost, len(task.expanded), task.attempts) == ({"tokens": 1}, 1, 1)


def test_the_check_compares_the_result_of_a_plain_function():
    def job(ctx, data):
        return ctx.step("one", int) + time.time_ns()

    (task := TaskEnvironment(check_replay=True)).run(job)
    assert "the function returns" in task.warnings[0]["message"]


def test_runs_share_one_event_loop():
    loops = set()

    async def job(ctx, data):
        loops.add(asyncio.get_running_loop())

    TaskEnvironment().run(job)
    TaskEnvironment().run_with_crashes(job)
    assert len(loops) == 1


@pytest.mark.parametrize("is_race", [False, True])
def test_crashes_accept_parallel_steps_in_any_order(is_race):
    latencies = itertools.cycle([0.03, 0.001, 0.02, 0.001, 0.03])

    async def fetch(url):
        return await asyncio.sleep(next(latencies), url)

    async def job(ctx, data):
        async def summarize(page):
            return await ctx.step("inner", str.upper, page)

        async def one(url):
            return await ctx.step("summarize", summarize, await ctx.step("fetch", fetch, url))

        work = [one("a"), one("b")]
        return [await done for done in asyncio.as_completed(work)] if is_race else await asyncio.gather(*work)

    assert sorted(TaskEnvironment(strict_replay=True).run_with_crashes(job)) == ["A", "B"]


def test_crashes_accept_a_step_that_varies_only_now_and_then():
    answers = itertools.cycle(["yes", "yes", "no"])

    async def job(ctx, data):
        await ctx.step("first", int)
        return await ctx.step("model", lambda: next(answers))

    assert TaskEnvironment().run_with_crashes(job) == "yes"


@pytest.mark.parametrize("is_faulty", [False, True])
def test_crashes_check_a_function_that_ends_in_a_wait(is_faulty):
    async def job(ctx, data):
        await ctx.step("greet", str, ctx.attempt * is_faulty)
        await ctx.wait_for_signal("message")

    with pytest.raises(ReplayMismatch if is_faulty else InputRequired):
        TaskEnvironment().run_with_crashes(job)
