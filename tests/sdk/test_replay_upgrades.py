"""Tests that a journal stays valid when Python, orjson or a class changes in a compatible way."""

import asyncio
import contextlib
import dataclasses
import re

import attrs
import msgspec
import orjson
import pydantic
import pytest

from taskquorum import TaskFailed
from taskquorum.agent.step_inputs.stable_values import with_plain_exponents
from taskquorum.testing import InputRequired, TaskEnvironment

MAKERS = {
    "pydantic": lambda **more: pydantic.create_model("M", text=(str, ...), **{key: (object, one) for key, one in more.items()}),
    "dataclass": lambda **more: dataclasses.make_dataclass("M", ["text", *((key, object, one) for key, one in more.items())]),
    "msgspec": lambda **more: msgspec.defstruct("M", ["text", *((key, object, one) for key, one in more.items())]),
    "attrs": lambda **more: attrs.make_class(
        "M", {"text": attrs.field()} | {key: attrs.field(default=more[key]) for key in more}
    ),
}


def calls_across(before, after, upgrade=lambda: None):
    calls, task = [], TaskEnvironment(fail_on_warnings=True)

    async def job(ctx, data):
        values = [before() if ctx.attempt == 1 else after()]
        await ctx.step("argument", calls.append, values)
        await ctx.step("captured", lambda: calls.append(values))
        await ctx.step("match", calls.append, 1, match=values)
        await ctx.ask("Send?")

    with pytest.raises(InputRequired):
        task.run(job)
    task.answer(True)
    upgrade()
    task.run(job)
    return len(calls)


@pytest.mark.parametrize("make", MAKERS.values(), ids=MAKERS)
@pytest.mark.parametrize("old", [{}, {"role": "user"}])
def test_an_optional_field_can_be_added_and_removed(make, old):
    versions = [lambda: make(**old)(text="a"), lambda: make(**old, audio=None, retries=3)(text="a")]
    assert calls_across(*versions) == calls_across(*reversed(versions)) == 3


@pytest.mark.parametrize("make", MAKERS.values(), ids=MAKERS)
def test_a_changed_default_is_another_input(make):
    with pytest.raises(TaskFailed, match="different arguments"):
        calls_across(lambda: make(currency="EUR")(text="a"), lambda: make(currency="USD")(text="a"))


@pytest.mark.parametrize("formats", [(b"e23", b"e+23"), (b"e+23", b"e23")])
def test_the_format_of_exponents_does_not_matter(monkeypatch, formats):
    dumps, left = orjson.dumps, list(formats)
    monkeypatch.setattr(
        orjson, "dumps", lambda *given, **options: re.sub(rb"(?<=6\.02)e\+?23", left[0], dumps(*given, **options))
    )
    assert calls_across(lambda: [6.02e23, {6.02e23}], lambda: [6.02e23, {6.02e23}], left.reverse) == 3


def test_an_exponent_in_a_string_is_kept():
    assert with_plain_exponents(rb'["\"1e+5,",1e+20]') == rb'["\"1e+5,",1e20]'


@pytest.mark.parametrize("is_old_journal", [False, True])
def test_wait_for_is_part_of_its_callers_branch(is_old_journal):
    created, task = [], TaskEnvironment(fail_on_warnings=True)

    async def order(ctx):
        await ctx.effect("create", created.append, number := str(await ctx.uuid()))
        return number

    async def job(ctx, data):
        first = order(ctx)
        if ctx.attempt == 1 and is_old_journal:  # This is how a3fc37f recorded `wait_for` on Python 3.11.
            ctx._state.ensure_replay()
            ctx._state.branches.has_old_names = True
            first = asyncio.ensure_future(first)
        numbers = [await (asyncio.wait_for(first, 60) if ctx.attempt == 1 else first), await order(ctx), await order(ctx)]
        await ctx.sleep(60)
        return numbers

    assert task.run(job) == created


@pytest.mark.parametrize(
    ("name_now", "name_on_python_3_11", "is_asked"),
    [
        ("job", "job.<locals>.<listcomp>", True),
        ("job", "job.<locals>.<dictcomp>.<listcomp>", True),
        ("job.<locals>.<lambda>", "job.<locals>.<listcomp>.<lambda>", True),
        ("job.<locals>.<genexpr>", "job.<locals>.<genexpr>.<setcomp>", True),
        ("job", "other.<locals>.<listcomp>", False),
    ],
)
def test_an_effect_that_python_3_11_ran_in_a_comprehension_needs_a_decision(name_now, name_on_python_3_11, is_asked):
    sent = []

    def mail(ctx, text):
        return ctx.effect("mail", sent.append, text, key=text)

    async def job(ctx, data):
        has_resumed = bool(ctx.checkpoint)
        mail.__code__ = mail.__code__.replace(co_qualname=name_now if has_resumed else name_on_python_3_11)
        for text in ["second draft" if has_resumed else "first draft"]:
            await mail(ctx, text)
        if not has_resumed:
            await ctx.save_checkpoint(1, forget_steps=True)
            await ctx.sleep(60)

    with pytest.raises(InputRequired) if is_asked else contextlib.nullcontext():
        TaskEnvironment().run(job)
    assert sent == (["first draft"] if is_asked else ["first draft", "second draft"])
