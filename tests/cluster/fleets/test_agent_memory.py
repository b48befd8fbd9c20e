"""An agent frees the data of a finished task without the garbage collector, which counts objects and not bytes."""

import asyncio
import contextlib
import gc
import tracemalloc

import pytest

from taskquorum import TaskFailed
from taskquorum.agent.exceptions import LeaseLost
from tests.support.replaying import HOUR
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

SIZE = 400_000


def fetch(number):
    return str(number).ljust(SIZE)


def reject(page):
    raise ValueError("unreadable")


def large_bytes():
    return sum(trace.size for trace in tracemalloc.take_snapshot().traces if trace.size >= SIZE)


async def in_turn(ctx, data):
    ctx.emit("fetching")
    return len([await ctx.step("fetch", fetch, number) for number in range(3)])


async def in_parallel(ctx, data):
    return len(await asyncio.gather(*(ctx.step("fetch", fetch, number) for number in range(3))))


def nested(ctx, data):
    return len(ctx.step("all", lambda: [ctx.step("fetch", fetch, number) for number in range(2)]))


def handles_an_error(ctx, data):
    page = ctx.step("fetch", fetch, 0)
    with contextlib.suppress(ValueError):
        ctx.step("parse", reject, page, retry=2)


async def fails(ctx, data):
    page = await ctx.step("fetch", fetch, 0)
    raise TaskFailed("unreadable", page[:1], retryable=False)


def sleeps(ctx, data):
    page = ctx.step("fetch", fetch, 0)
    ctx.sleep(HOUR)
    return ctx.step("count", len, page)


async def sleeps_in_branches(ctx, data):
    async def branch(number):
        page = await ctx.step("fetch", fetch, number)
        await ctx.sleep(HOUR)
        return page

    return len(await asyncio.gather(branch(0), branch(1)))


async def streams(ctx, data):
    async with ctx.open_step("fetch") as step:
        step.result = fetch(0)


async def forgets(ctx, data):
    for number in range(3):
        await ctx.save_checkpoint(await ctx.step("fetch", fetch, number), forget_steps=True)


@pytest.fixture
def without_collector():
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.parametrize(
    "function", [in_turn, in_parallel, nested, handles_an_error, fails, sleeps, sleeps_in_branches, streams, forgets]
)
@pytest.mark.slow_cases
def test_finished_tasks_leave_no_data_behind(function, site, without_collector):
    def run():
        assert site.run(function, fetch("data")).succeeded == (function is not fails)

    run()  # A connection keeps its latest message.
    before = large_bytes()
    for _ in range(4):
        run()
    until(lambda: large_bytes() - before < 3 * SIZE, "the data of four tasks is freed", 5)


def test_a_running_task_keeps_one_copy_of_each_result(site, without_collector):
    async def measures(ctx, data):
        for number in range(30):
            await ctx.step("fetch", fetch, number)
        return large_bytes()

    assert site.run(measures).result < 2 * 30 * SIZE


def test_code_that_outlives_its_task_is_still_interrupted(site):
    left = []

    async def leaves(ctx, data):
        left.extend([ctx, await ctx.open_step("stream")])

    assert site.run(leaves).succeeded
    ctx, step = left
    with pytest.raises(LeaseLost):
        step.close("late")
    with pytest.raises(RuntimeError, match="whose function has already finished"):
        ctx.step("late", int)
