"""Tests that a replay is right or fails, for inputs, changes to inputs, identical calls, errors and checkpoints."""

import asyncio
import contextlib
import functools
import subprocess
from pathlib import Path

import pytest

from taskquorum import TaskFailed
from taskquorum.agent.step_inputs.value_walk import Walk
from taskquorum.testing import Crashed, InputRequired, TaskEnvironment


def run(function, **options):
    task = TaskEnvironment(check_replay=False, **options)
    return task.run(function), sorted({one["code"] for one in task.warnings})


def refusal(function, **options):
    with pytest.raises(TaskFailed) as caught:
        run(function, **options)
    return caught.value


class Chat:
    def __init__(self, history=None):
        self.history = history

    @functools.cached_property
    def model(self):
        return "small"

    def send(self, text):
        self.history = [*(self.history or ()), text]
        return len(self.history)


def test_reordered_effects_that_differ_in_a_captured_value_happen_once():
    paid = []

    async def job(ctx, data):
        for invoice in [{"id": "a"}, {"id": "b"}][:: 1 if ctx.attempt == 1 else -1]:
            await ctx.effect("pay", lambda invoice=invoice: paid.append(invoice["id"]))
            await ctx.sleep(60)

    with contextlib.suppress(TaskFailed):
        run(job)
    assert paid in (["a"], ["a", "b"])


@pytest.mark.parametrize("others", [0, 15])
def test_a_changed_object_is_reported(others):
    async def job(ctx, data):
        await ctx.step("read", lambda *values: 1, *range(others), Chat([ctx.attempt]))
        await ctx.sleep(60)

    assert run(job, strict_replay=False) == (None, ["input_changed"])
    assert ("one of its inputs" if others else "argument 1") in refusal(job).message


def test_a_step_that_changes_its_object_warns_in_the_first_run_and_fails_when_the_change_is_lost():
    async def job(ctx, data, waits):
        chat = Chat()
        await ctx.step("send", chat.send, "a")
        if waits:
            await ctx.sleep(60)
        return await ctx.step("send", chat.send, "b")

    assert run(functools.partial(job, waits=False)) == (2, ["step_changes_input"])
    assert refusal(functools.partial(job, waits=True)).code == "step_changes_input"
    assert run(functools.partial(job, waits=True), strict_replay=False) == (1, ["change_lost", "step_changes_input"])


@pytest.mark.parametrize("writer", ["step", "branch"])
def test_a_change_beside_other_code_fails_only_if_the_step_made_it(writer):
    async def job(ctx, data):
        found = []

        async def search():
            await asyncio.sleep(0.2)
            found.extend(["x"] * (writer == "step"))

        async def other():
            await ctx.step("other", asyncio.sleep, 0)
            found.extend(["x"] * (writer == "branch"))

        await asyncio.gather(ctx.step("search", search), other())
        await ctx.sleep(60)
        return found

    assert refusal(job).code == "step_changes_input" if writer == "step" else run(job) == (["x"], [])


def test_caches_and_variables_outside_the_task_are_not_inputs():
    calls = []

    async def job(ctx, data):
        chat = Chat()
        await ctx.step("model", lambda: calls.append(chat.model))
        await ctx.sleep(60)

    assert run(job) == (None, []) and calls == ["small"]


@pytest.mark.parametrize("wrap", [lambda work: work, lambda work: asyncio.wait_for(work, 60)])
def test_siblings_keep_their_identical_calls_in_any_order(wrap):
    seen = set()

    async def job(ctx, data):
        async def one(path):
            seen.add((path, await ctx.uuid()))

        await asyncio.gather(*(wrap(one(Path(name))) for name in ("abc" if ctx.attempt == 1 else "cab")))
        await ctx.sleep(60)

    assert run(job) == (None, []) and len(seen) == 3


@pytest.mark.parametrize("has_scope", [False, True])
def test_identical_calls_after_a_timer_need_a_scope(has_scope):
    async def job(ctx, data):
        queue = ["a", "b"]

        async def worker():
            await asyncio.sleep(0.01)
            with ctx.scope(queue.pop()) if has_scope else contextlib.nullcontext():
                await ctx.uuid()

        await asyncio.gather(worker(), worker())

    assert run(job) == (None, [] if has_scope else ["step_ambiguous"])


def test_identical_calls_of_tasks_that_run_one_after_another_keep_their_order():
    async def job(ctx, data):
        async def worker():
            await asyncio.sleep(0.01)
            return str(await ctx.uuid())

        async def rounds():
            return [await asyncio.create_task(worker()) for _ in range(3)]

        drawn = await asyncio.create_task(rounds())
        await ctx.step("use", len, drawn)
        await ctx.sleep(60)
        return len(set(drawn))

    assert run(job) == (3, [])


@pytest.mark.parametrize("size", [30_000, 3_000_000, 9_000_000])
def test_a_long_error_is_replayed_whole_or_fails(size):
    def check():
        raise subprocess.CalledProcessError(1, "tests", ". " * (size // 2) + "FAILED")

    async def job(ctx, data):
        try:
            await ctx.step("check", check)
        except subprocess.CalledProcessError as error:
            await ctx.sleep(60)
            return error.output.endswith("FAILED")

    assert run(job) == (True, []) if size < 8 << 20 else refusal(job).code == "error_not_recorded"


def test_a_refusal_cannot_be_caught():
    ran = []

    def decline():
        raise ExceptionGroup("all", [ValueError(Chat())])

    async def job(ctx, data):
        for function in (decline, lambda: ran.append(1)):
            with contextlib.suppress(BaseException):
                await ctx.step("work", function)

    assert refusal(job, fail_on_warnings=True).code == "error_not_recorded" and not ran


def billing(charges, *, varies="", forgets=False, is_guarded=False):
    async def job(ctx, data):
        first = ctx.checkpoint or 0
        await ctx.step("quote", str, ctx.attempt if varies == "step" else 0)
        if not (is_guarded and first):
            await ctx.effect("charge", charges.append, ctx.attempt * (varies == "amount"), key=ctx.attempt * (varies == "key"))
        for page in range(first, 2):
            await ctx.effect("page", str, page)
            await ctx.save_checkpoint(page + 1, forget_steps=forgets)
        await ctx.sleep(60)

    return job


@pytest.mark.parametrize("options", [{}, {"varies": "step"}, {"forgets": True, "is_guarded": True}])
def test_an_effect_before_a_checkpoint_happens_once(options):
    assert run(billing(charges := [], **options)) == (None, []) and len(charges) == 1


def test_a_changed_effect_before_a_checkpoint_is_refused():
    assert refusal(billing(charges := [], varies="amount")).code == "step_changed" and len(charges) == 1


@pytest.mark.parametrize("options", [{"varies": "key"}, {"forgets": True}])
def test_an_effect_without_its_record_is_never_repeated_silently(options):
    with pytest.raises(InputRequired, match="before the task's checkpoint"):
        run(billing(charges := [], **options))
    assert len(charges) == 1


def test_a_loop_may_forget_its_steps_at_the_top():
    paid = []

    async def job(ctx, data):
        for page in range(ctx.checkpoint or 0, 3):
            await ctx.save_checkpoint(page, forget_steps=True)
            await ctx.effect("pay", paid.append, page)
            await ctx.sleep(60)

    assert run(job) == (None, []) and paid == [0, 1, 2]


async def instalments(ctx, data):
    if not ctx.checkpoint:
        await ctx.effect("charge", str, 50)
        await ctx.save_checkpoint("deposit")
    await ctx.sleep(60)
    await ctx.effect("charge", str, 50)


async def outer_loop(ctx, data):
    first = ctx.checkpoint or 0
    for customer in range(1):
        await ctx.effect("charge", str, customer)
        for page in range(first, 1):
            await ctx.save_checkpoint(page + 1, forget_steps=True)
            await ctx.sleep(60)


async def new_reference(ctx, data):
    for _ in range(2):
        await ctx.effect("charge", str, await ctx.uuid(), verify=lambda reference: False)
    if not ctx.checkpoint:
        await ctx.save_checkpoint(1, forget_steps=True)
        await ctx.sleep(60)


@pytest.mark.parametrize("job", [outer_loop, new_reference])
def test_a_person_decides_about_an_effect_that_verify_cannot_find(job):
    with pytest.raises(InputRequired, match="before the task's checkpoint"):
        run(job)


async def other_tool(ctx, data):
    for tool in [str.upper, str.lower][:: 1 if ctx.attempt == 1 else -1]:
        await ctx.step("tool", tool, "aB")
    await ctx.sleep(60)


async def other_callback(ctx, data):
    for one in [lambda: "a", lambda: "b"][:: 1 if ctx.attempt == 1 else -1]:
        await ctx.step("apply", lambda given: given(), one)
    await ctx.sleep(60)


async def other_order(ctx, data):
    await ctx.step("list", list, dict.fromkeys("ab" if ctx.attempt == 1 else "ba"))
    await ctx.sleep(60)


async def advanced_iterator(ctx, data):
    await ctx.step("next", next, iter([1, 2]))
    await ctx.sleep(60)


async def callback(ctx, data):
    await ctx.step("stream", lambda on_chunk: on_chunk("a"), [].append)
    await ctx.sleep(60)


async def cancelled_writer(ctx, data):
    chunks = []
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(ctx.step("stream", lambda: chunks.append("a") or asyncio.sleep(60)), 0.5)
    await ctx.sleep(60)


@pytest.mark.parametrize(
    ("job", "code"),
    [
        (instalments, "step_ambiguous"),
        *((job, "input_changed") for job in (other_tool, other_callback, other_order)),
        *((job, "step_changes_input") for job in (advanced_iterator, callback, cancelled_writer)),
    ],
)
def test_a_replay_that_goes_wrong_fails(job, code):
    assert refusal(job).code == code
    assert run(job, strict_replay=False) == (None, [code])


def test_the_work_of_comparing_grows_only_with_the_number_of_steps(monkeypatch):
    visits, parts = [], Walk._parts
    monkeypatch.setattr(Walk, "_parts", lambda walk, value: visits.append(1) or parts(walk, value))

    async def job(ctx, data):
        rows = [Chat() for _ in range(2_000)]
        for _ in range(200):
            await ctx.step("read", bool, Chat(rows))

    assert run(job) == (None, []) and len(visits) < 60_000


def test_a_replayed_error_keeps_its_context():
    def fetch():
        try:
            raise TimeoutError
        finally:
            raise RuntimeError

    async def job(ctx, data):
        try:
            await ctx.step("fetch", fetch)
        except RuntimeError as error:
            await ctx.sleep(60)
            return type(error.__context__).__name__

    assert run(job) == ("TimeoutError", [])


def test_a_replay_repeats_the_change_that_a_block_has_made_to_a_local_list():
    async def job(ctx, data):
        found = []
        async with ctx.open_step("search") as step:
            if not step.is_recorded:
                found.append(1)
        await ctx.sleep(60)
        return found

    assert run(job) == ([1], [])


class DeclinedError(Exception):
    pass


def test_an_object_in_the_cause_of_an_error_is_reported():
    def pay():
        cause = DeclinedError()
        cause.reason = object()
        raise ValueError from cause

    async def job(ctx, data):
        with pytest.raises(ValueError):
            await ctx.step("pay", pay)
        await ctx.sleep(60)

    assert "'reason' of the DeclinedError" in refusal(job, fail_on_warnings=True).message


def test_a_branch_in_a_new_round_does_not_take_the_signal_of_the_last_round():
    async def wait(ctx, number, names):
        return [await ctx.wait_for_signal(name) for name in names]

    async def job(ctx, data):
        received = ctx.checkpoint or []
        for number in range(len(received), 2):
            await asyncio.gather(ctx.step("prepare", str, number))
            [signal], _ = await asyncio.gather(wait(ctx, number, ["go"]), wait(ctx, number, []))
            received.append(signal)
            await ctx.save_checkpoint(received)
            if ctx.attempt == 1:
                raise ConnectionError
        return received

    task = TaskEnvironment(strict_replay=True)
    task.signal("go", "first")
    task.signal("go", "second")
    with pytest.raises(ConnectionError):
        task.run(job)
    assert task.run(job) == ["first", "second"]


@pytest.mark.parametrize("strict_replay", [False, True])
def test_an_error_stays_after_a_crash_if_its_fallback_was_running_and_has_no_record(strict_replay):
    calls = []

    async def work(name, after=""):
        calls.append(name)
        while after and after not in calls:
            await asyncio.sleep(0.01)
        if name != "fallback" and calls.count(name) == 1:
            calls.append(f"{name} failed")
            raise ConnectionError(name)
        await asyncio.sleep(0.05)
        return name

    async def route(ctx):
        try:
            return await ctx.step("primary", work, "primary")
        except ConnectionError:
            return await ctx.step("fallback", work, "fallback", "other failed")

    async def job(ctx, data):
        taken, _ = await asyncio.gather(route(ctx), ctx.step("other", work, "other", "fallback"))
        return taken

    task = TaskEnvironment(strict_replay=strict_replay)
    with pytest.raises(Crashed):
        task.run(job, crash_during="fallback")
    with pytest.raises(ConnectionError, match="other"):
        task.run(job)
    assert task.run(job) == "fallback"
    assert calls.count("primary") == 1
