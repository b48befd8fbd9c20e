"""Tests that an effect whose earlier outcome is unknown is never called again without a decision."""

import asyncio
import contextlib
import http.client
import json
import socket
import sqlite3
import subprocess
import urllib.error
from types import SimpleNamespace

import pytest

from taskquorum import Retry, TaskFailed
from taskquorum.agent.step_errors.unknown_outcomes import is_unknown
from taskquorum.testing import Crashed, InputRequired, ReplayMismatch, TaskEnvironment


class Provider:
    """A fake payment provider. Each call makes the payment, and then raises the next of the given errors, if there is one."""

    def __init__(self, *errors):
        self.errors, self.paid = list(errors), []

    def close(self):
        """Exists so that the SDK treats this object as a client, and does not compare its attributes in a replay."""

    async def pay(self, *arguments):
        self.paid.append(arguments)
        if self.errors and (error := self.errors.pop(0)) is not None:
            raise error
        return "paid"


def decided(job, answer=False, **options):
    """Runs the job to its end, and gives every question this answer. Returns the result and the prompts."""
    task, prompts = TaskEnvironment(**options), []
    for _ in range(20):
        try:
            result = task.run(job)
        except InputRequired as asked:
            prompts.append(asked.question["prompt"])
            task.answer(answer)
        else:
            assert task.warnings == []
            return result, prompts
    raise AssertionError(prompts)


def caused_by(error, cause):
    error.__cause__ = cause
    return error


def with_status(status):
    error = RuntimeError("the request failed")
    error.response = SimpleNamespace(status_code=status)
    return error


def named(name):
    return type(name, (Exception,), {})()


UNKNOWN = [
    TimeoutError(),
    ConnectionResetError(),
    socket.gaierror(),
    http.client.IncompleteRead(b""),
    urllib.error.URLError(TimeoutError()),
    urllib.error.HTTPError("http://127.0.0.1", 502, "Bad Gateway", None, None),
    subprocess.TimeoutExpired("pay", 1),
    subprocess.CalledProcessError(-9, "pay"),
    sqlite3.OperationalError(),
    type("APIConnectionError", (Exception,), {})(),
    with_status(500),
    RuntimeError("Payment API returned 500"),
    subprocess.CalledProcessError(28, "curl"),
    json.JSONDecodeError("Expecting value", "<html>", 0),
    RuntimeError("the bank returned HTTP 503"),
    caused_by(ValueError(), asyncio.CancelledError()),
    caused_by(TaskFailed("no_payment", retryable=False), with_status(504)),
    TaskFailed("timeout"),
    TaskFailed("cancelled"),
    *map(TaskFailed, ("bank_unavailable", "deadline_expired")),
    *(TaskFailed(code, retryable=False) for code in ("temporarily_unavailable", "ECONNRESET", "network_error")),
    *map(named, ("ErrorConnecting", "BankTemporarilyUnavailable")),
    *(TaskFailed(code, retryable=False) for code in ("timed_out", "connection_lost", "503", "http_502", "service_unavailable")),
    *map(named, ("ServiceUnavailable", "GatewayUnavailableError", "Unavailable", "Cancelled", "QueryCanceled", "ConnectError")),
    *map(named, ("ClientConnectorError", "ServerDisconnectedError", "BrokenResourceError", "BrokenProcessPool")),
    ExceptionGroup("all", [ValueError(), TimeoutError()]),
]
KNOWN = [
    ValueError("500 is above the limit of the card"),
    FileNotFoundError(2, "no such file"),
    subprocess.CalledProcessError(1, "pay"),
    urllib.error.HTTPError("http://127.0.0.1", 402, "Payment Required", None, None),
    with_status(429),
    *(
        TaskFailed(code, retryable=False)
        for code in ("declined", "already_cancelled", "cancelled", "deadline_passed", "over_500")
    ),
    TaskFailed("offer_expired", "the offer has timed out", retryable=False),
    *(TaskFailed(code, retryable=False) for code in ("seat_unavailable", "error_512")),
    *map(named, ("SeatUnavailable", "AlreadyCancelled", "CannotCancel", "AccountNotConnected", "BrokenItem")),
    KeyError(512),
    KeyError("timeout"),
    ValueError("timeout must be positive"),
]


@pytest.mark.parametrize("error", UNKNOWN + KNOWN, ids=repr)
def test_errors_are_told_apart(error):
    assert is_unknown(error) == (error in UNKNOWN)


def loop(provider, rounds=3, key=lambda _: None, between=None):
    async def job(ctx, data):
        for number in range(rounds):
            with contextlib.suppress(Exception):
                await ctx.effect("pay", provider.pay, number, key=key(number))
            if between is not None:
                await between(ctx)

    return job


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("between", [None, lambda ctx: ctx.sleep(60)], ids=["at once", "after a replay"])
def test_only_the_next_call_after_an_unknown_outcome_needs_a_decision(between, strict):
    _, [prompt] = decided(loop(provider := Provider(TimeoutError()), between=between), True, strict_replay=strict)
    assert "key=" in prompt and provider.paid == [(0,), (2,)]


@pytest.mark.parametrize(
    ("error", "key", "questions"),
    [
        (TimeoutError(), str, 0),
        (TimeoutError(), lambda number: number // 2, 1),
        (ValueError(), lambda _: None, 0),
        (ValueError(), lambda number: number // 2, 1),
        (caused_by(TaskFailed("no_payment", retryable=False), TimeoutError()), lambda _: None, 1),
    ],
)
def test_keys_and_known_errors_decide_which_calls_are_new(error, key, questions):
    _, prompts = decided(loop(provider := Provider(error), key=key))
    assert (len(prompts), len(provider.paid)) == (questions, 3)


def test_the_same_arguments_need_a_decision_after_any_error():
    provider = Provider(ValueError(), None, None)

    async def job(ctx, data):
        for order in "aba":
            with contextlib.suppress(ValueError):
                await ctx.effect("pay", provider.pay, order)

    assert len(decided(job, True)[1]) == 1 and provider.paid == [("a",), ("b",)]


def test_verify_is_not_called_for_the_failure_of_another_call():
    provider = Provider(None, TaskFailed("declined", retryable=False))

    async def job(ctx, data):
        for order in "aba":
            with contextlib.suppress(TaskFailed):
                await ctx.effect("pay", provider.pay, order, verify=lambda order: pytest.fail("verify was called"))

    assert decided(job) == (None, []) and len(provider.paid) == 3


@pytest.mark.parametrize(("key", "is_tool", "questions"), [(lambda _: None, False, 1), (str, False, 0), (str, True, 1)])
def test_the_rule_reaches_across_enclosing_steps(key, is_tool, questions):
    provider = Provider(TimeoutError())

    async def job(ctx, data):
        async def attempt(number):
            return await ctx.effect("pay", provider.pay, number)

        for number in range(2):
            with contextlib.suppress(TimeoutError), ctx.watching() if is_tool else contextlib.nullcontext():
                await ctx.step("attempt", attempt, number, key=key(number))
            await ctx.sleep(60)

    assert len(decided(job, True)[1]) == questions and len(provider.paid) == 2 - questions


def test_each_unknown_outcome_of_a_batch_needs_its_own_decision():
    provider = Provider(*[TimeoutError()] * 3)

    async def job(ctx, data):
        await asyncio.gather(*(ctx.effect("pay", provider.pay, order, 1) for order in "abc"), return_exceptions=True)
        for order in "abcd":
            await ctx.effect("pay", provider.pay, order, 2)

    assert len(decided(job, True)[1]) == 3 and provider.paid[3:] == [("d", 2)]


def test_a_call_from_another_branch_does_not_use_up_the_doubt():
    provider = Provider(TimeoutError())

    async def job(ctx, data):
        async def retrying():
            with contextlib.suppress(TimeoutError):
                await ctx.effect("pay", provider.pay, "a", 1)
            await ctx.sleep(600)
            return await ctx.effect("pay", provider.pay, "a", 2, verify=lambda *_: "found")

        async def other():
            await ctx.sleep(60)
            return await ctx.effect("pay", provider.pay, "b", 1, verify=lambda *_: False)

        return await asyncio.gather(retrying(), other())

    assert decided(job) == (["found", "paid"], [])


def test_a_cancelled_call_has_an_unknown_outcome():
    async def job(ctx, data):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(ctx.effect("pay", asyncio.sleep, 60), 0.3)
        return await ctx.effect("pay", asyncio.sleep, 0, verify=lambda _: "found")

    assert decided(job) == ("found", [])


def test_an_overloaded_provider_is_not_called_again_for_a_quota():
    provider = Provider(with_status(529))

    async def job(ctx, data):
        return await ctx.effect("pay", provider.pay, quota="bank", retry=Retry(backoff_s=0), verify=lambda: "found")

    assert decided(job) == ("found", []) and len(provider.paid) == 1


@pytest.mark.parametrize("forgets", [False, True])
@pytest.mark.parametrize("sleeps", [False, True])
def test_an_unknown_outcome_is_remembered_across_a_checkpoint(forgets, sleeps):
    provider = Provider(TimeoutError())

    async def job(ctx, data):
        for number in range(ctx.checkpoint or 0, 3):
            await ctx.sleep(60 * sleeps, key=number)
            with contextlib.suppress(TimeoutError):
                await ctx.effect("pay", provider.pay, number)
            await ctx.save_checkpoint(number + 1, forget_steps=forgets)

    assert len(decided(job, True, strict_replay=True)[1]) == 1 and provider.paid == [(0,), (2,)]


def test_a_decision_survives_a_crash():
    provider, task = Provider(TimeoutError()), TaskEnvironment(strict_replay=True)
    with pytest.raises(InputRequired):
        task.run(job := loop(provider))
    task.answer(False)
    with pytest.raises(Crashed):
        task.run(job, crash_during="pay")
    with pytest.raises(InputRequired, match="its outcome was lost"):
        task.run(job)
    task.answer(True)
    task.run(job)
    assert provider.paid == [(0,), (1,), (2,)]


def test_the_crash_check_reports_an_effect_before_forget_steps():
    async def job(ctx, data):
        await ctx.effect("pay", str, 1)
        for page in range(ctx.checkpoint or 0, 2):
            await ctx.step("read", str, page)
            await ctx.save_checkpoint(page + 1, forget_steps=True)

    with pytest.raises(ReplayMismatch, match="may have called the effect"):
        TaskEnvironment().run_with_crashes(job)


def test_the_same_key_and_arguments_need_a_decision_in_any_scope():
    provider = Provider(TimeoutError())

    async def job(ctx, data):
        for round_, order in enumerate(["a", "b", "a"]):
            with ctx.scope(round_), contextlib.suppress(TimeoutError):
                await ctx.effect("pay", provider.pay, order, key="deposit")

    _, prompts = decided(job, answer=True)
    assert provider.paid == [("a",), ("b",)] and len(prompts) == 1


def test_a_question_names_its_call():
    provider = Provider(None, TimeoutError())

    async def job(ctx, data):
        for order in "abc":
            with contextlib.suppress(TimeoutError):
                await ctx.effect("pay", provider.pay, order, key="order")

    assert decided(job)[1][0].endswith("\nThis is call number 3 with that name and the key 'order'.")


def test_a_prepared_answer_needs_only_the_first_line_of_the_prompt():
    async def job(ctx, data):
        return await ctx.effect("pay", Provider().pay, key="order")

    task = TaskEnvironment(
        answers={"The effect 'pay' was begun, and its outcome was lost. Was it done? Answer true or false.": True}
    )
    with pytest.raises(Crashed):
        task.run(job, crash_during="pay")
    assert task.run(job) is True
