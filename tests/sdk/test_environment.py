"""Tests `TaskEnvironment`, which runs task functions without a cluster."""

import asyncio
import contextvars
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pydantic
import pytest

import taskquorum
from taskquorum import (
    Agent,
    Blob,
    BudgetExhausted,
    Cancelled,
    ConflictError,
    NotFoundError,
    NotJsonError,
    Retry,
    StepFailed,
    Task,
    TaskFailed,
)
from taskquorum.agent.exceptions import Suspended
from taskquorum.testing import Crashed, InputRequired, ReplayMismatch, TaskEnvironment, environment


def plain(ctx, data):
    ctx.log("begun")
    ctx.progress(0.5, "half")
    ctx.spend(tokens=5)
    with ctx.lock("door") as lock:
        lock.check()
        made = ctx.step("make", lambda: ctx.add_cost(tokens=3) or (1, 2))
    ctx.sleep(timedelta(days=1))
    ctx.save_checkpoint(ctx.checkpoint + 1).wait()
    ctx.check()
    return [data, made, ctx.inputs["a"], ctx.read("k").value, ctx.call(Task("double", 4)), ctx.ask("Sure?")]


async def awaited(ctx, data):
    ctx.log("begun")
    ctx.progress(0.5, "half")
    await ctx.spend(tokens=5)
    async with ctx.lock("door") as lock:
        lock.check()
        made = await ctx.step("make", lambda: ctx.add_cost(tokens=3) or (1, 2))
    await ctx.sleep(timedelta(days=1))
    await ctx.save_checkpoint(ctx.checkpoint + 1)
    ctx.check()
    return [data, made, ctx.inputs["a"], await ctx.read("k"), await ctx.call(Task("double", 4)), await ctx.ask("Sure?")]


RESULT = ["data", [1, 2], "input", "value", 8, True]


@pytest.fixture
def task():
    children = {"double": lambda ctx, number: 2 * number}
    return TaskEnvironment(inputs={"a": "input"}, checkpoint=10, keys={"k": "value"}, answers={"Sure?": True}, children=children)


def check_what_was_done(task, attempts):
    assert task.attempts == attempts and task.logs == ["begun"] * attempts and task.locks == ["door"] * attempts
    assert task.progress[-1] == (0.5, "half") and task.cost == {"tokens": 3} and task.sleeps == [86_400]
    assert [step["name"] for step in task.steps] == ["make", "sleep", "double"]
    assert [(child.task_type, child.data) for child in task.calls] == [("double", 4)]


def test_a_plain_function_can_be_called_directly_with_a_context(task):
    assert plain(task.context(), "data") == RESULT and task.checkpoint == 11
    check_what_was_done(task, 1)


async def test_an_async_function_can_be_called_directly_with_a_context(task):
    assert await awaited(task.context(), "data") == RESULT
    check_what_was_done(task, 1)


@pytest.mark.parametrize("function", [plain, awaited])
def test_run_starts_a_new_attempt_after_each_sleep_child_and_question(task, function):
    assert task.run(function, "data") == RESULT and task.checkpoint == 13
    check_what_was_done(task, 4)


async def test_an_async_test_must_use_run_async(task):
    with pytest.raises(RuntimeError, match="run_async"):
        task.run(awaited)
    assert await task.run_async(awaited, "data") == RESULT


def test_a_second_context_is_the_next_attempt():
    task, paid = TaskEnvironment(attempt=3), []
    for number in (3, 4):
        ctx = task.context()
        assert ctx.step("pay", lambda: paid.append(1) or "paid") == "paid" and ctx.attempt == number
        ctx.add_cost(calls=1)
    assert paid == [1] and task.cost == {"calls": 2}
    with pytest.raises(Suspended):
        ctx.ask("Unanswered?")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("crash", "expected"), [({"crash_after": "b"}, "abc"), ({"crash_during": "b"}, "abbc")])
def test_a_crash_loses_only_what_was_not_recorded(is_async, crash, expected):
    paid, handled = [], []

    def pay(name):
        paid.append(name)
        taskquorum.current().add_cost(calls=1)

    def work(ctx, data):
        for name in "abc":
            try:
                ctx.step(name, pay, name)
            except Exception as error:  # noqa: BLE001
                handled.append(error)

    async def work_async(ctx, data):
        for name in "abc":
            await ctx.step(name, pay, name)

    task, function = TaskEnvironment(), work_async if is_async else work
    with pytest.raises(Crashed):
        task.run(function, **crash)
    assert paid == ["a", "b"]
    task.run(function)
    assert "".join(paid) == expected and task.cost == {"calls": len(expected)} and not handled


def test_writes_after_a_crash_are_discarded():
    def work(ctx, data):
        try:
            ctx.step("a", int)
        finally:
            ctx.save_checkpoint("tidied")

    task = TaskEnvironment()
    with pytest.raises(Crashed):
        task.run(work, crash_after="a")
    assert task.checkpoint is None


def test_a_crash_after_a_child_keeps_its_result():
    task, work = TaskEnvironment(children={"child": 1}), lambda ctx, data: ctx.call(Task("child"))
    with pytest.raises(Crashed):
        task.run(work, crash_after="child")
    assert task.run(work) == 1 and len(task.calls) == 1


def test_an_effect_whose_outcome_was_lost_asks_a_person():
    refunds, task = [], TaskEnvironment()

    async def work(ctx, data):
        return await ctx.effect("refund", refunds.append, 7)

    with pytest.raises(Crashed):
        task.run(work, crash_during="refund")
    with pytest.raises(InputRequired, match="Was it done"):
        task.run(work)
    task.answer(True)
    assert task.run(work) is True and refunds == [7]


def test_parallel_branches_sleep_and_call_concurrently():
    ended = []

    async def branch(ctx, key, seconds):
        await ctx.sleep(seconds, key=key)
        await ctx.call(Task("child"), key=key)
        await ctx.step("end", ended.append, key, key=key)

    async def work(ctx, data):
        async with asyncio.TaskGroup() as group:
            for key, seconds in {"late": 7200, "early": 3600, "short": 0.9}.items():
                group.create_task(branch(ctx, key, seconds))

    TaskEnvironment(children={"child": None}).run(work)
    assert ended == ["short", "early", "late"]


def test_a_loop_can_discard_its_steps_with_forget_steps():
    async def work(ctx, data):
        for done in range(ctx.checkpoint or 0, 3):
            assert await ctx.wait_for_signal("tick") == done
            await ctx.sleep(60)
            await ctx.save_checkpoint(done + 1, forget_steps=True)

    task = TaskEnvironment(answers={"tick": iter(range(3))})
    task.run(work)
    assert (task.checkpoint, task.steps, task.sleeps) == (3, [], [60] * 3)


def test_a_function_that_never_ends_is_stopped(monkeypatch):
    def sleeps(ctx, data):
        for _ in range(100):
            ctx.sleep(60)

    monkeypatch.setattr(environment, "ATTEMPTS_MAX", 3)
    with pytest.raises(RuntimeError, match="suspended 3 times"):
        TaskEnvironment().run(sleeps)


def test_child_tasks_run_by_an_agent_can_nest_and_share_the_budget():
    agent = Agent()

    @agent.task(typed=True)
    async def count(ctx, left: int) -> int:
        await ctx.step("pay", lambda: ctx.add_cost(tokens=10), estimate={"tokens": 10})
        return 1 + await ctx.call(Task("count", left - 1)) if left else 0

    task = TaskEnvironment(children=agent, budget={"tokens": 30})
    assert task.run(count, 2) == 2 and task.cost == {"tokens": 30}
    with pytest.raises(StepFailed, match="budget_exhausted"):
        TaskEnvironment(children=agent, budget={"tokens": 30}).run(count, 3)
    with pytest.raises(StepFailed, match="data_wrong_type"):
        TaskEnvironment(children=agent).run(count, 1.5)


def test_an_undefined_child_fails_the_test_even_if_the_parent_handles_errors():
    with pytest.raises(AssertionError, match="child task of the type 'unknown', which the test has not defined"):
        TaskEnvironment().run(lambda ctx, data: ctx.gather(Task("unknown"), return_exceptions=True))


def test_the_environment_rejects_the_same_operations_as_a_cluster():
    ctx = TaskEnvironment(budget={"tokens": 10}, held_locks=["door"]).context()
    ctx.spend(tokens=6)
    with pytest.raises(BudgetExhausted):
        ctx.spend(tokens=6)
    with pytest.raises(ConflictError, match="door"), ctx.lock("door"):
        pass
    with pytest.raises(NotJsonError):
        TaskEnvironment().run(lambda ctx, data: object())
    with pytest.raises(TaskFailed, match="cannot wait"):
        TaskEnvironment().run(lambda ctx, data: [ctx.expand([Task("a")]), ctx.sleep(60)])


def test_an_exception_reaches_the_test_and_the_next_run_is_the_retry():
    task = TaskEnvironment()
    with pytest.raises(ZeroDivisionError):
        task.run(lambda ctx, data: 1 / (ctx.attempt - 1))
    assert task.run(lambda ctx, data: 1 / (ctx.attempt - 1)) == 1


def test_added_children_and_output_can_be_inspected():
    task = TaskEnvironment()
    ctx = task.context()
    assert list(ctx.expand([Task("read", {"page": 1}, name="one")]).tasks) == ["one"]
    ctx.emit("text")
    assert task.expanded == [{"task_type": "read", "task_data": {"page": 1}, "name": "one"}] and task.output == ["text"]


def test_the_plugin_imports_nothing_heavy():
    program = "import sys, taskquorum.testing.pytest_plugin; print(*sorted(m for m in sys.modules if 'taskquorum' in m))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["taskquorum", "taskquorum.testing", "taskquorum.testing.pytest_plugin"], done.stderr


class Scan(pydantic.BaseModel):
    page: Blob


def test_blobs_go_in_and_out_of_a_typed_function():
    def mirrored(ctx, scan: Scan) -> Scan:
        return Scan(page=ctx.step("mirror", lambda: ctx.upload_blob(ctx.read_blob(scan.page)[::-1])))

    task = TaskEnvironment(typed=True)
    assert task.blobs[task.run(mirrored, Scan(page=task.blobs.add(b"abc"))).page] == b"cba"
    with pytest.raises(NotFoundError, match=r"the blob 0{64} was not found"):
        TaskEnvironment().context().read_blob(Blob("0" * 64))


# ---- questions, signals and cancels ---------------------------------------------------------------


def test_a_task_can_get_more_than_64_answers():
    task = TaskEnvironment(answers={"Next?": iter(range(70))})
    assert task.run(lambda ctx, data: [ctx.ask("Next?", schema={}) for _ in range(70)]) == list(range(70))


def test_several_questions_are_open_and_each_gets_its_own_answer():
    async def work(ctx, data):
        return await asyncio.gather(ctx.ask("Pay 5?", name="small"), ctx.ask("Pay 9,000?", name="large"))

    task = TaskEnvironment()
    with pytest.raises(InputRequired) as raised:
        task.run(work)
    assert raised.value.question == {"name": "small", "prompt": "Pay 5?", "schema": {"type": "boolean"}}
    assert [question["name"] for question in task.questions] == ["small", "large"]
    with pytest.raises(RuntimeError, match="no open question 'huge'"):
        task.answer(True, question="huge")
    task.answer(False, question="Pay 9,000?")
    task.answer(True)
    assert task.run(work) == [True, False] and task.questions == []
    assert [entry["name"] for entry in task.journal] == ["large", "small"] and task.steps == []


def test_signals_queue_up_in_order():
    def work(ctx, data):
        return [ctx.wait_for_signal("order") for _ in range(3)]

    task = TaskEnvironment()
    task.signal("order", "a")
    task.signal("order", "b")
    with pytest.raises(InputRequired, match="order"):
        task.run(work)
    task.signal("order", "c")
    assert task.run(work) == ["a", "b", "c"]


async def holds_a_room(ctx, data):
    await ctx.step("book", int)
    try:
        await ctx.sleep(3600)
        await ctx.call(Task("child"))
        await ctx.ask("Stay?")
        await ctx.step("pay", int)
        await ctx.step("review", int)
    finally:
        await ctx.step("release", int)


@pytest.mark.parametrize(
    ("name", "steps"),
    [
        ("sleep", ["book", "sleep"]),
        ("child", ["book", "sleep", "child"]),
        ("Stay?", ["book", "sleep", "child"]),
        ("pay", ["book", "sleep", "child", "pay"]),
    ],
)
def test_a_cancelled_task_runs_its_cleanup_steps(name, steps):
    task = TaskEnvironment(children={"child": None}, answers={"Stay?": True})
    with pytest.raises(Cancelled):
        task.run(holds_a_room, cancel_after=name)
    assert [step["name"] for step in task.steps] == [*steps, "release"]


def test_a_task_is_cancelled_while_it_waits_for_an_answer():
    task = TaskEnvironment(children={"child": None})
    with pytest.raises(InputRequired):
        task.run(holds_a_room)
    task.cancel()
    with pytest.raises(Cancelled):
        task.run(holds_a_room)
    assert task.steps[-1]["name"] == "release" and task.questions == []


def test_a_changed_argument_fails_unless_strict_replay_is_off():
    def work(ctx, data):
        ctx.step("greet", str, uuid.uuid4().hex)
        ctx.sleep(60)

    task = TaskEnvironment(strict_replay=False, check_replay=False)
    task.run(work)
    assert [warning["code"] for warning in task.warnings] == ["step_changed"] and "greet" in task.warnings[0]["message"]
    with pytest.raises(TaskFailed, match="step_changed"):
        TaskEnvironment().run(work)


# ---- time -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(("child_s", "expected"), [(86_400, "too late"), (50, "done"), (0.5, "done")])
def test_a_timeout_cancels_a_child_that_is_too_slow(child_s, expected):
    done = []

    async def child(ctx, data):
        try:
            await ctx.sleep(child_s)
            return await ctx.step("finish", lambda: done.append("finished") or "done")
        except asyncio.CancelledError:
            done.append("cancelled")
            raise

    async def work(ctx, data):
        try:
            async with ctx.timeout(60):
                return await ctx.call(Task("child"), cancel_child=True)
        except TimeoutError:
            await ctx.sleep(2 * 86_400)
            return "too late"

    task = TaskEnvironment(children={"child": child})
    assert task.run(work) == expected and done == ["finished" if expected == "done" else "cancelled"]
    assert 60 not in task.sleeps


def test_children_sleep_concurrently():
    async def work(ctx, data):
        async with ctx.timeout(5000):
            calls = [ctx.call(Task("child", seconds), key=seconds) for seconds in (4000, 2000, 3000)]
            return [await ended for ended in asyncio.as_completed(calls)]

    children = {"child": lambda ctx, seconds: ctx.sleep(seconds) or seconds}
    assert TaskEnvironment(children=children).run(work) == [2000, 3000, 4000]


def test_an_expired_deadline_returns_the_default_answer_or_fails_the_task():
    past = datetime.now(UTC) - timedelta(hours=1)
    for answers in ({}, {"Sure?": "late"}):
        assert TaskEnvironment(answers=answers).run(lambda ctx, data: ctx.ask("Sure?", deadline=past, otherwise="no")) == "no"
    assert TaskEnvironment().context().ask("Sure?", deadline=past, otherwise="no") == "no"
    with pytest.raises(TaskFailed, match="input_timeout"):
        TaskEnvironment().run(lambda ctx, data: ctx.ask("Sure?", deadline=past))


def test_a_preset_answer_is_used_even_if_skipped_time_passed_the_deadline():
    def work(ctx, data):
        ctx.sleep(timedelta(days=7))
        return ctx.ask("Sure?", deadline=datetime.now(UTC) + timedelta(hours=1), otherwise="no")

    assert TaskEnvironment(answers={"Sure?": "yes"}).run(work) == "yes"


def test_time_passes_while_a_question_is_open_only_if_the_test_skips_it():
    reminders = []

    async def remind(ctx):
        await ctx.sleep(timedelta(hours=1))
        await ctx.step("remind", reminders.append, "reminded")

    async def work(ctx, data):
        deadline = datetime.now(UTC) + timedelta(days=1)
        return (await asyncio.gather(ctx.ask("Sure?", deadline=deadline, otherwise="no"), remind(ctx)))[0]

    task = TaskEnvironment()
    for expected in ([], ["reminded"]):
        with pytest.raises(InputRequired):
            task.run(work)
        assert reminders == expected
        task.skip_time(timedelta(hours=12, minutes=30))
    assert task.run(work) == "no"


def test_short_sleeps_are_skipped_without_a_suspension():
    """In real time, these sleeps would exceed the test's timeout."""
    task = TaskEnvironment()
    task.run(lambda ctx, data: [ctx.sleep(0.9) for _ in range(300)])
    assert task.attempts == 1 and task.sleeps == [0.9] * 300


def test_a_sleep_in_another_thread_is_skipped():
    def work(ctx, data):
        with ThreadPoolExecutor() as pool:
            return [pool.submit(ctx.sleep, 3600, key=key).result() for key in range(6)]

    assert TaskEnvironment().run(work) == [None] * 6


def test_the_backoff_of_a_step_is_skipped_and_counts_against_a_timeout():
    tries = []

    async def down():
        tries.append(1)
        raise ConnectionError("down")

    async def work(ctx, limit_s):
        async with ctx.timeout(limit_s):
            await ctx.step("call", down, retry=Retry(attempts=5, backoff_s=1000, max_backoff_s=1000))

    with pytest.raises(ConnectionError):
        TaskEnvironment().run(work, 10_000)
    assert len(tries) == 5
    tries.clear()
    with pytest.raises(TimeoutError):
        TaskEnvironment().run(work, 1500)
    assert len(tries) == 2


def test_a_function_that_is_never_suspended_receives_answers_and_child_results():
    async def work(ctx, data):
        working = asyncio.create_task(asyncio.sleep(25))
        results = [await ctx.ask("Sure?"), await ctx.call(Task("child"))]
        working.cancel()
        return results

    task = TaskEnvironment(answers={"Sure?": True}, children={"child": 7})
    assert task.run(work) == [True, 7] and task.attempts == 1


# ---- a crash at every point -----------------------------------------------------------------------


def test_a_correct_function_survives_a_crash_at_every_point():
    paid, runs = [], []

    async def work(ctx, data):
        order = [str(await ctx.uuid()), await ctx.step("draft", lambda: uuid.uuid4().hex)]
        await ctx.step("echo", list, order)
        await ctx.effect("pay", lambda: paid.append(1) or "paid", verify=lambda: bool(paid) and "paid")
        await ctx.effect("mail", int)
        await ctx.sleep(3600)
        answers = [await ctx.ask("Next?", schema={}), await ctx.ask("Next?", schema={}), await ctx.wait_for_signal("go")]
        return [len(paid), await ctx.call(Task("child")), *answers, order]

    task = TaskEnvironment(answers={"Next?": iter("ab")}, children={"child": 7}, strict_replay=True)
    task.signal("go", "c")
    result = task.run_with_crashes(work, before_each=lambda: (paid.clear(), runs.append(1)))
    assert result[:5] == [1, 7, "a", "b", "c"] and task.steps[1]["result"] == result[5][1]
    assert len(runs) > 2 * len(task.journal)
    with pytest.raises(RuntimeError, match="Create a new TaskEnvironment"):
        task.run_with_crashes(work)


@pytest.mark.parametrize("function", [plain, awaited])
def test_every_crash_run_starts_from_the_same_environment(task, function):
    assert task.run_with_crashes(function, "data") == RESULT
    check_what_was_done(task, 4)


def test_crash_runs_detect_a_checkpoint_that_counts_attempts(task):
    def work(ctx, data):
        ctx.save_checkpoint(ctx.checkpoint + 1).wait()
        ctx.step("work", int)
        return ctx.checkpoint

    with pytest.raises(ReplayMismatch, match="returned 12, but in the first run it returned 11"):
        task.run_with_crashes(work)


async def test_crash_runs_detect_a_step_that_changes_a_variable():
    found = contextvars.ContextVar("found")

    async def work(ctx, data):
        found.set([])
        await ctx.step("search", lambda: found.get().append("tea"))
        await ctx.step("count", lambda: len(found.get()))

    with pytest.raises(ReplayMismatch) as raised:
        await TaskEnvironment().run_with_crashes_async(work)
    assert str(raised.value).splitlines()[:3] == [
        "With a crash after recording the step 'search', the task behaved differently than in the first run:",
        "- Only this run recorded the step 'count' with the result 0.",
        "- Only the first run recorded the step 'count' with the result 1.",
    ]


def test_randomness_outside_steps_is_reported():
    with pytest.raises(ReplayMismatch, match="second run without any crash"):
        TaskEnvironment().run_with_crashes(lambda ctx, data: uuid.uuid4().hex)
    with pytest.raises(ReplayMismatch, match=r"raised TaskFailed.*step_changed"):
        TaskEnvironment().run_with_crashes(lambda ctx, data: ctx.step("send", len, uuid.uuid4().hex))


def test_the_error_of_a_function_that_always_fails_reaches_the_test():
    with pytest.raises(ZeroDivisionError):
        TaskEnvironment().run_with_crashes(lambda ctx, data: 1 / ctx.step("zero", int))


async def pay_until_refused(ctx, _):
    paid = 0
    try:
        while paid < 10:
            await ctx.step("pay", lambda: ctx.add_cost(money="0.20 USD"), estimate={"money": "0.20 USD"})
            paid += 1
    except BudgetExhausted as error:
        return [paid, sorted(ctx.budget_units), error.message]


@pytest.mark.parametrize("max_cost", ["0.50 USD", 500_000, {"money": "0.50 USD"}])
def test_max_cost_limits_the_task(max_cost):
    paid, units, message = TaskEnvironment(max_cost=max_cost).run(pay_until_refused)
    assert (paid, units) == (2, ["money"]) and "has only 0.10 USD left. Raise max_cost=" in message


def test_a_child_must_fit_in_its_own_max_cost_and_in_those_of_its_ancestors():
    async def parent(ctx, _):
        return [(await ctx.call(Task("pay", max_cost=limit), key=limit))[0] for limit in ("0.50 USD", "9 USD")]

    task = TaskEnvironment(children={"pay": pay_until_refused}, max_cost="1.10 USD")
    assert task.run(parent) == [2, 3] and task.cost == {"money": 1_000_000}


@pytest.mark.parametrize("max_cost", [0.5, "0.50", "1 EUR", -1, True, {"tokens": 1.5}])
def test_an_invalid_max_cost_is_refused(max_cost):
    with pytest.raises((TypeError, ValueError), match="USD"):
        TaskEnvironment(max_cost=max_cost)
