"""Tests `ctx.set_quality` and `ctx.devices` in a `TaskEnvironment`."""

import math

import pytest

from taskquorum import SyncContext, Task
from taskquorum.testing import TaskEnvironment


async def rates_twice(ctx, value):
    ctx.set_quality(0.5)
    ctx.set_quality(value)
    await ctx.sleep(60)


def rates_in_a_thread(ctx: SyncContext, value):
    ctx.set_quality(ctx.step("judge", lambda: value))
    ctx.sleep(60)


@pytest.mark.parametrize("function", [rates_twice, rates_in_a_thread])
@pytest.mark.parametrize("value", [0, 0.8, 1])
def test_the_last_rating_survives_waits_and_crashes(function, value):
    environment = TaskEnvironment()
    environment.run_with_crashes(function, value)
    assert environment.quality == value


@pytest.mark.parametrize("value", [-0.1, 80, math.nan, math.inf, "0.8", None, True])
def test_a_rating_must_be_a_number_from_0_to_1(value):
    environment = TaskEnvironment()
    ctx = environment.context()
    ctx.set_quality(0.3)
    with pytest.raises((TypeError, ValueError), match="needs a number from 0 to 1, got"):
        ctx.set_quality(value)
    assert environment.quality == 0.3


async def rates_in_a_step(ctx, data):
    async def judge():
        ctx.set_quality(1)

    await ctx.step("judge", judge)


def rates_in_a_plain_step(ctx, data):
    ctx.step("judge", ctx.set_quality, 1)


async def rates_in_an_effect(ctx, data):
    await ctx.effect("judge", ctx.set_quality, 1)


async def rates_in_a_block(ctx, data):
    async with ctx.open_step("judge"):
        ctx.set_quality(1)


@pytest.mark.parametrize("function", [rates_in_a_step, rates_in_a_plain_step, rates_in_an_effect, rates_in_a_block])
def test_a_rating_inside_a_step_raises(function):
    with pytest.raises(RuntimeError, match="inside a step, so a replay would lose it"):
        TaskEnvironment().run(function)


def test_the_rating_of_a_failed_attempt_is_dropped():
    def work(ctx, data):
        if ctx.attempt == 1:
            ctx.set_quality(0.9)
            raise OSError("no luck")

    environment = TaskEnvironment()
    with pytest.raises(OSError, match="no luck"):
        environment.run(work)
    assert environment.quality is None
    environment.run(work)
    assert environment.quality is None


def test_a_task_has_the_given_devices_and_its_children_have_none():
    async def parent(ctx, data):
        ctx.devices.clear()
        return [ctx.devices, await ctx.call(Task("child"))]

    environment = TaskEnvironment(devices=[0, 2], children={"child": lambda ctx, data: ctx.devices})
    assert environment.run_with_crashes(parent) == [[0, 2], []]
