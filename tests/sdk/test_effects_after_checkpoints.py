"""Tests which effects need a decision after a checkpoint has hidden or deleted the record of an effect with their name."""

import pytest

from taskquorum.testing import InputRequired, TaskEnvironment

pytestmark = pytest.mark.parametrize("forgets", [False, True])
sent = []


@pytest.fixture(autouse=True)
def nothing_sent():
    sent.clear()


def send(text):
    sent.append(text)


async def notify(ctx, text, **options):
    return await ctx.effect("email", send, text, **options)


def two_emails(forgets, **options):
    async def job(ctx, data):
        if ctx.checkpoint is None:
            await notify(ctx, "confirmed", **options)
            await ctx.save_checkpoint(1, forget_steps=forgets)
        await ctx.sleep(60)
        return await notify(ctx, "shipped", **options)

    return job


def test_another_line_with_other_inputs_asks(forgets):
    with pytest.raises(InputRequired, match="give each its own key="):
        TaskEnvironment().run(two_emails(forgets))
    assert sent == ["confirmed"]


def test_verify_still_checks_a_call_that_shares_only_its_name(forgets):
    assert TaskEnvironment().run(two_emails(forgets, verify=lambda text: "found")) == "found"
    assert sent == ["confirmed"]


@pytest.mark.parametrize("records_inputs", [False, True])
def test_the_same_key_asks_and_shows_only_recorded_inputs(forgets, records_inputs):
    async def job(ctx, data):
        with ctx.record_inputs(records_inputs):
            await two_emails(forgets, key=42)(ctx, data)

    with pytest.raises(InputRequired, match="Both have the same key") as asked:
        TaskEnvironment().run(job)
    prompt = asked.value.question["prompt"]
    assert ("shipped" in prompt, "confirmed" in prompt) == (records_inputs, records_inputs and not forgets)


def test_other_keys_on_another_line_need_no_decision(forgets):
    async def job(ctx, data):
        if ctx.checkpoint is None:
            for text in "ab":
                await ctx.effect("email", send, text, key=text)
            await ctx.save_checkpoint(1, forget_steps=forgets)
        await ctx.sleep(60)
        for text in "cd":
            await ctx.effect("email", send, text, key=text)

    TaskEnvironment().run(job)
    assert sent == list("abcd")


def test_a_different_call_does_not_use_up_the_record(forgets):
    async def job(ctx, data):
        if ctx.checkpoint is not None:
            await ctx.effect("email", send, "resumed", key="resumed")
        for _ in range(1):
            await ctx.effect("email", send, ctx.attempt)
        await ctx.save_checkpoint(1, forget_steps=forgets)
        await ctx.sleep(60)

    with pytest.raises(InputRequired, match="same line"):
        TaskEnvironment().run(job)
    assert sent == [1, "resumed"]


def test_an_effect_inside_a_step_that_runs_again_asks(forgets):
    async def job(ctx, data):
        async def order(reference):
            await notify(ctx, reference)

        is_new = ctx.checkpoint is None
        await ctx.step("order", order, ctx.attempt)
        if is_new:
            await ctx.save_checkpoint(1, forget_steps=forgets)
        await ctx.sleep(60)

    with pytest.raises(InputRequired, match="before the task's checkpoint"):
        TaskEnvironment().run(job)
    assert sent == [1]
