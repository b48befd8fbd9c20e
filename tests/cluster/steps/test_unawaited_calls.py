"""A durable call that is not awaited, or is used as a truth value, fails the task with an error that names the call."""

import asyncio

import pytest

import taskquorum
from tests.support.replaying import HOUR, assert_failed, assert_warned, flaky, in_both_modes

pytestmark = pytest.mark.cluster


CALLS = {
    "charge": lambda ctx: ctx.step("charge", int),
    "pay": lambda ctx: ctx.effect("pay", int),
    "nap": lambda ctx: ctx.sleep(HOUR, name="nap"),
    "ship": lambda ctx: ctx.call(taskquorum.Task("ship")),
    "pack": lambda ctx: ctx.gather([taskquorum.Task("pack")]),
    "Pay?": lambda ctx: ctx.ask("Pay?"),
    "paid": lambda ctx: ctx.wait_for_signal("paid"),
    "notify": lambda ctx: taskquorum.step("notify")(asyncio.sleep)(0),
}


@pytest.mark.parametrize("mistake", ["dropped", "kept", "truth value"])
def test_a_call_without_await_fails_the_task_and_is_named_in_the_error(site, mistake):
    paid = []

    async def work(ctx, name):
        if mistake == "dropped":
            CALLS[name](ctx)
        elif mistake == "kept":
            call = CALLS[name](ctx)
            await ctx.step("other", int)
            return call is None
        elif not CALLS[name](ctx):
            return None
        await ctx.step("transfer", paid.append, name)

    for name in CALLS:
        assert_failed(site.run(work, name), "not_awaited", name)
    assert paid == []


USES = {
    "indexed": lambda reply: reply["text"],
    "attribute": lambda reply: reply.text,
    "iterated": list,
    "added": lambda reply: reply + 1,
    "ordered": lambda reply: reply > 1,
    "returned": lambda reply: {"reply": reply},
}


@pytest.mark.parametrize("use", USES)
def test_using_the_result_of_a_call_without_await_names_the_call(site, use):
    async def work(ctx, data):
        return USES[use](ctx.step("draft", dict))

    assert_failed(site.run(work), "not_awaited", "draft")


@in_both_modes
def test_a_handled_error_does_not_excuse_a_call_without_await(site):
    async def work(ctx, data):
        receipt = ctx.effect("pay", int)
        with pytest.raises(OSError):
            await ctx.step("mail", flaky(1))
        return receipt is not None

    # The error may be the reason why the function no longer needs the call, so a lenient replay only warns.
    (assert_failed if site.is_strict else assert_warned)(site.run(work), "not_awaited", "pay")


def test_a_call_without_await_inside_a_step_does_not_let_the_step_be_recorded(site):
    async def work(ctx, data):
        async def checkout():
            payment = ctx.effect("pay", payments.append, 5)
            if mended:
                await payment

        await ctx.step("checkout", checkout)

    payments, mended = [], []
    task = site.run(work)
    assert_failed(task, "not_awaited", "pay")
    mended.append(True)
    site.client.retry(task.id)
    assert site.finish(task.id).succeeded and payments == [5]


def test_the_task_fails_even_if_it_catches_the_truth_value_error(site):
    paid = []

    async def work(ctx, data):
        try:
            is_allowed = bool(ctx.ask("Pay?"))
        except TypeError:
            is_allowed = True
        await ctx.step("pay", paid.append, is_allowed)

    assert_failed(site.run(work), "not_awaited", "Pay?")
    assert paid == []
