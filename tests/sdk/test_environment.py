"""`TaskEnvironment`: task functions without a cluster."""

import asyncio
import subprocess
import sys
from datetime import timedelta

import pydantic
import pytest

import taskquorum
from taskquorum import Agent, Blob, BudgetExhausted, ConflictError, NotFoundError, NotJsonError, StepFailed, Task, TaskFailed
from taskquorum.agent.exceptions import Suspended
from taskquorum.testing import Crashed, InputRequired, TaskEnvironment, environment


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


def test_a_plain_function_by_hand(task):
    assert plain(task.context(), "data") == RESULT and task.checkpoint == 11
    check_what_was_done(task, 1)


async def test_an_async_function_by_hand(task):
    assert await awaited(task.context(), "data") == RESULT
    check_what_was_done(task, 1)


@pytest.mark.parametrize("function", [plain, awaited])
def test_a_run_begins_again_after_the_sleep_the_child_and_the_question(task, function):
    assert task.run(function, "data") == RESULT and task.checkpoint == 13
    check_what_was_done(task, 4)


async def test_an_async_test_awaits_the_run(task):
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


def test_nothing_counts_after_a_crash():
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


def test_parallel_branches_sleep_and_call_side_by_side():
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


def test_a_loop_that_forgets_its_steps():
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

    with pytest.raises(RuntimeError, match="at most 64 answers"):
        TaskEnvironment(answers={"Sure?": False}).run(lambda ctx, data: [ctx.ask("Sure?") for _ in range(100)])
    monkeypatch.setattr(environment, "ATTEMPTS_MAX", 3)
    with pytest.raises(RuntimeError, match="suspended 3 times"):
        TaskEnvironment().run(sleeps)


def test_children_of_an_agent_nest_and_share_the_budget():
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


def test_a_child_that_the_test_has_not_given_is_no_failure_that_a_parent_handles():
    with pytest.raises(AssertionError, match="'unknown' is awaited"):
        TaskEnvironment().run(lambda ctx, data: ctx.gather(Task("unknown"), return_exceptions=True))


def test_what_a_cluster_refuses_is_refused():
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
    ctx._cluster.emit(ctx.key, "text")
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
    with pytest.raises(NotFoundError, match="no blob 000"):
        TaskEnvironment().context().read_blob(Blob("0" * 64))
