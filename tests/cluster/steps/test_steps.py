"""Steps, effects, sleeps and awaited children through the SDK, on three real nodes."""

import asyncio
import contextlib
import threading
import uuid
from collections import Counter
from typing import Any

import pytest

import taskquorum
from taskquorum import Dag, StepFailed, TaskFailed
from taskquorum.agent.replay import values
from taskquorum.agent.worker import dispatcher
from tests.sdk.test_cost_per_task import sdk_calls
from tests.support.cluster import Cluster
from tests.support.fleet import double, fleet_of, sibling, supervise
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3


# ---- steps ---------------------------------------------------------------------------------------


async def test_a_step_runs_once_and_every_attempt_gets_the_same_value(shared: Cluster) -> None:
    ran, seen = Counter(), []

    async def fetch(number):
        ran[number] += 1
        return {number: (1, 2)}

    async def work(ctx, data):
        seen.append([await ctx.step("fetch", fetch, number) for number in range(ctx.attempt)])
        if ctx.attempt < 3:
            raise OSError("again")

    async with fleet_of(shared, work) as fleet:
        task = await fleet.run("work")
        steps = await fleet.client.steps(task.id)
    assert task.succeeded and ran == {0: 1, 1: 1, 2: 1}
    assert seen == [[{str(n): [1, 2]} for n in range(count)] for count in (1, 2, 3)]
    assert [(step["name"], step["n"], step["status"]) for step in steps] == [("fetch", n, "completed") for n in range(3)]
    assert task.raw["steps"]["count"] == 3
    assert task.raw["requirements"]["labels"] == {"taskquorum.steps": "true", "taskquorum.journal": "true"}


async def test_plain_functions_decorators_and_nested_steps(shared: Cluster) -> None:
    ran, threads = Counter(), []

    @taskquorum.step
    def inner(text, *, times):
        ran["inner"] += 1
        return text * times

    @taskquorum.step("outer")
    def outer():
        ran["outer"] += 1
        assert threading.get_ident() == threads[-1], "a step must run in its caller's thread"
        first = inner("a", times=2)
        if taskquorum.current().attempt == 1:
            raise OSError("again")
        return first

    async def coroutine():
        return "async"

    def work(ctx, data):
        threads.append(threading.get_ident())
        return [outer(), inner("b", times=1), ctx.step("c", coroutine), asyncio.run(own_loop(ctx))]

    async def own_loop(ctx):
        return await ctx.step("d", coroutine)

    async with fleet_of(shared, work) as fleet:
        task = await fleet.run("work")
    assert task.result == ["aa", "b", "async", "async"] and ran == {"outer": 2, "inner": 2}
    assert inner("x", times=3) == "xxx", "outside a task, a step is an ordinary function"
    with pytest.raises(LookupError):
        taskquorum.current()


async def test_parallel_steps_with_one_name_are_matched_by_key_or_by_their_values(shared: Cluster) -> None:
    async def work(ctx, keyed):
        async def branch(number):
            return await ctx.step("double", lambda: 2 * number, key=number if keyed else None)

        order = range(3) if ctx.attempt == 1 else range(2, -1, -1)
        found = dict(zip(order, await asyncio.gather(*map(branch, order)), strict=True))
        if ctx.attempt == 1:
            raise OSError("again")
        return found

    async with fleet_of(shared, work) as fleet:
        for keyed in (True, False):
            assert (await fleet.run("work", keyed)).result == {"0": 0, "1": 2, "2": 4}


async def test_a_permanent_failure_is_recorded_until_the_task_is_retried(shared: Cluster) -> None:
    ran, caught = Counter(), []

    def pay(data):
        ran["pay"] += 1
        if data != "mended":
            raise TaskFailed("no_credit", "the account is empty", retryable=False)

    async def work(ctx, data):
        await ctx.step("plan", ran.update, ["plan"])
        try:
            await ctx.step("pay", pay, data)
        except StepFailed as error:
            caught.append(error.code)
            if ctx.attempt == 1:
                raise OSError("again") from None
            raise

    async with fleet_of(shared, work) as fleet:
        task = await fleet.run("work")
        assert (task.error["code"], caught, ran) == ("no_credit", ["no_credit"] * 2, {"plan": 1, "pay": 1})
        await fleet.client.retry(task.id, data="mended")
        assert (await fleet.client.wait(task.id, timeout_s=30)).succeeded and ran == {"plan": 1, "pay": 2}


async def test_a_handled_error_keeps_its_position_in_the_journal(shared: Cluster) -> None:
    """The first call of a retry loop raises and the second succeeds. The next attempt repeats neither call."""
    calls = []

    def ask(prompt):
        calls.append(prompt)
        if len(calls) == 1:
            raise ConnectionResetError("reset")
        return prompt.upper()

    async def work(ctx, data):
        answers = []
        for prompt in "ab":
            for _ in range(2):
                try:
                    answers.append(await ctx.step("ask", ask, prompt))
                    break
                except ConnectionError:
                    continue
        if ctx.attempt == 1:
            raise OSError("again")
        return answers

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work")).result == ["A", "B"] and calls == ["a", "a", "b"]


async def test_a_step_result_that_cannot_be_stored_fails_the_task_without_a_retry(
    shared: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(values, "OFFLOADED_BYTES_MAX", 1000)
    ran = []

    async def work(ctx, kind):
        await ctx.step("make", lambda: ran.append(kind) or (b"bytes" if kind == "bytes" else "x" * 999))

    async with fleet_of(shared, work) as fleet:
        codes = [(await fleet.run("work", kind)).error["code"] for kind in ("bytes", "large")]
    assert codes == ["step_not_json", "step_too_large"] and ran == ["bytes", "large"]


@pytest.mark.slow
async def test_a_journal_can_span_several_pages_but_has_a_size_limit(shared: Cluster) -> None:
    ran = []

    async def work(ctx, count):
        sizes = [len(await ctx.step("big", lambda: ran.append(1) or "x" * 1_000_000)) for _ in range(count)]
        if ctx.attempt == 1:
            raise OSError("again")
        return sum(sizes)

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work", 20)).result == 20_000_000 and len(ran) == 20
        full = await fleet.run("work", 70)
    assert full.error["code"] == "too_many_steps" and "forget_steps" in full.error["message"]


async def test_steps_that_read_a_changed_key_run_again(shared: Cluster) -> None:
    ran, key = Counter(), uuid.uuid4().hex

    async def work(ctx, data):
        await ctx.step("before", ran.update, ["before"])
        price = await ctx.step("quote", lambda: ran.update(["quote"]) or ctx.read(key).value)
        await ctx.ask("go on?", match="any price")
        return price

    async with fleet_of(shared, work) as fleet:
        await fleet.client.kv_put(key, 1)
        task = await fleet.client.submit(fleet.task("work"))
        await fleet.reaches(task.id, "input_required")
        await fleet.client.kv_put(key, 2)
        await fleet.client.give_input(task.id, True)
        assert (await fleet.client.wait(task.id, timeout_s=30)).result == 2 and ran == {"before": 1, "quote": 2}


@pytest.mark.parametrize("failure", [TaskFailed("refused", retryable=False), ConnectionError()], ids=["recorded", "abandoned"])
async def test_a_read_outlasts_the_failed_step_that_first_reported_it(shared: Cluster, failure: Exception) -> None:
    key = uuid.uuid4().hex

    def attempt_quote(ctx):
        if ctx.attempt == 1:
            ctx.read(key)
            raise failure

    async def work(ctx, data):
        with contextlib.suppress(StepFailed, ConnectionError):
            await ctx.step("attempt", attempt_quote, ctx, estimate={"tokens": 1})
        price = await ctx.step("quote", lambda: ctx.read(key).value)
        if ctx.attempt == 1:
            raise TaskFailed("later", retryable=False)
        return price

    async with fleet_of(shared, work) as fleet:
        await fleet.client.kv_put(key, 1)
        task = await fleet.run("work")
        await fleet.client.kv_put(key, 2)
        await fleet.client.retry(task.id)
        assert (await fleet.client.wait(task.id, timeout_s=30)).result == 2


# ---- effects -------------------------------------------------------------------------------------


@pytest.mark.parametrize(("verified", "done", "result"), [("receipt", 1, "receipt"), (False, 2, "refunded"), (None, 1, True)])
async def test_an_effect_without_an_outcome_is_verified(shared: Cluster, verified: Any, done: int, result: Any) -> None:
    refunds = []

    def refund(order):
        refunds.append(order)
        if len(refunds) == 1:
            raise TimeoutError("the answer was lost")
        return "refunded"

    async def work(ctx, data):
        return await ctx.effect("refund 7", refund, 7, verify=lambda order: verified)

    async with fleet_of(shared, work) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        if verified is None:
            assert "refund 7" in (await fleet.reaches(task.id, "input_required")).raw["waits_for"]["prompt"]
            await fleet.client.give_input(task.id, True)
        assert (await fleet.client.wait(task.id, timeout_s=30)).result == result and refunds == [7] * done


# ---- sleeps and children -------------------------------------------------------------------------


async def test_a_question_in_a_task_group_does_not_cut_off_a_step(shared: Cluster) -> None:
    ran, begun = [], asyncio.Event()

    async def paid():
        ran.append("begun")
        begun.set()
        for _ in range(50):
            await asyncio.sleep(0)
        return "answer"

    async def work(ctx, data):
        async def ask():
            await begun.wait()
            return await ctx.ask("ok?", schema={})

        async with asyncio.TaskGroup() as group:
            first, second = group.create_task(ctx.step("paid", paid)), group.create_task(ask())
        return [first.result(), second.result()]

    async with fleet_of(shared, work) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        await fleet.reaches(task.id, "input_required")
        await fleet.client.give_input(task.id, "yes")
        assert (await fleet.client.wait(task.id, timeout_s=30)).result == ["answer", "yes"] and ran == ["begun"]


@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_a_supervisor_loops_beyond_any_nesting_on_one_slot(shared: Cluster, isolation: str) -> None:
    async with fleet_of(shared, supervise, double, slots=1, isolation=isolation) as fleet:
        task = await fleet.run("supervise", 12)
    assert task.result == sum(4 * n + 3 for n in range(12))
    assert (task.raw["attempts"], task.raw["retry_count"], task.raw["steps"]["count"]) == (13, 0, 6)


async def test_a_branch_gets_its_childs_result_while_another_branch_is_working(shared: Cluster) -> None:
    async def work(ctx, data):
        child = asyncio.ensure_future(ctx.call(sibling(ctx, "double", 4)))
        for _ in range(5_000):
            if child.done():
                break
            await ctx.step("tick", asyncio.sleep, 0.002)
        return [child.result(), ctx.attempt]

    async with fleet_of(shared, work, double) as fleet:
        assert (await fleet.run("work")).result == [8, 1]


async def test_a_failed_child_names_the_cause_and_resumes_after_a_retry(shared: Cluster) -> None:
    ran, mended = Counter(), []

    async def part(ctx, name):
        await ctx.step("paid", ran.update, [name])
        if name == "bad" and not mended:
            raise TaskFailed("no_credit", "the account is empty", retryable=False)
        return name

    async def middle(ctx, data):
        return await ctx.gather(sibling(ctx, "part", "good"), sibling(ctx, "part", "bad"))

    async def top(ctx, data):
        return await ctx.call(sibling(ctx, "middle"))

    async with fleet_of(shared, part, middle, top) as fleet:
        task = await fleet.run("top")
        assert task.error["code"] == "no_credit" and task.error["message"].startswith("the account is empty (child ")
        mended.append(True)
        await fleet.client.retry(task.id)
        assert (await fleet.client.wait(task.id, timeout_s=30)).result == ["good", "bad"] and ran == {"good": 1, "bad": 1}


async def test_a_child_that_expands_gives_its_composed_result(shared: Cluster) -> None:
    async def fan(ctx, data):
        await ctx.expand([sibling(ctx, "double", 1, name="one"), sibling(ctx, "double", 2, name="two")])

    async def top(ctx, data):
        return await ctx.gather(sibling(ctx, "fan"), sibling(ctx, "unknown", queue_ms=1), return_exceptions=True)

    async def shown(ctx, data):
        first, second = await top(ctx, data)
        return [first, second.code]

    async with fleet_of(shared, fan, shown, double) as fleet:
        assert (await fleet.run("shown")).result == [{"one": 2, "two": 4}, "deadline_exceeded"]


async def test_a_cancel_reaches_awaited_children_at_every_depth(shared: Cluster) -> None:
    ids, deepest = {}, asyncio.Event()

    async def nest(ctx, depth):
        ids[depth] = ctx.task_id
        if depth < 10:
            return await ctx.call(sibling(ctx, "nest", depth + 1))
        deepest.set()
        await asyncio.Event().wait()

    async with fleet_of(shared, nest) as fleet:
        task = await fleet.client.submit(fleet.task("nest", 0))
        await asyncio.wait_for(deepest.wait(), 30)
        await fleet.client.cancel(task.id)
        assert [(await fleet.client.wait(one, timeout_s=30)).status for one in ids.values()] == ["cancelled"] * 11


async def test_a_failed_graph_resumes_when_one_of_its_tasks_is_retried(shared: Cluster) -> None:
    ran = []

    async def part(ctx, data):
        ran.append(data)
        if data == "broken":
            raise TaskFailed("bad_input", retryable=False)
        return [data, *ctx.inputs.values()]

    async with fleet_of(shared, part) as fleet:
        tasks = [
            fleet.task("part", "a", name="a"),
            fleet.task("part", "broken", name="b", dependencies=["a"]),
            fleet.task("part", "c", name="c", dependencies=["b"]),
        ]
        submitted = await fleet.client.submit(Dag(tasks))
        assert "bad_input" in str((await fleet.client.wait(submitted.id, timeout_s=30)).error)
        await fleet.client.retry(submitted.tasks["b"], data="b")
        graph = await fleet.client.wait(submitted.id, timeout_s=30)
    assert graph.result == {"c": ["c", ["b", ["a"]]]} and ran == ["a", "broken", "b", "c"]


async def test_a_task_with_steps_is_not_assigned_to_an_agent_without_step_support(shared: Cluster) -> None:
    async def work(ctx, data):
        await ctx.step("one", int)
        await ctx.ask("go on?")

    async with fleet_of(shared, work) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        await fleet.reaches(task.id, "input_required")
    node, kind = shared.leader(), fleet.prefix + "work"
    node.call("POST", "/agents", {"id": kind, "task_types": [kind], "resources": {"slots": 2}})
    node.call("POST", f"/tasks/{task.id}/input", True)
    later = node.call("POST", "/tasks/distributed", {"task_type": kind}).body["id"]
    until(lambda: node.call("GET", f"/tasks/distributed/{later}").body["attempts"], "the later task is assigned")
    assert node.call("GET", f"/tasks/distributed/{task.id}").body["attempts"] == 1


async def test_a_step_does_not_start_under_a_timeout_that_has_expired(shared):
    ran = []

    async def send():
        ran.append("sent")

    async def work(ctx, data):
        await ctx.step("first", int)
        for _ in range(2):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await ctx.step("send", send)
            await ctx.step("next", int)

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work")).succeeded and ran == []


@pytest.mark.parametrize(("first", "reports"), [("step", 1), ("effect", 0)])
async def test_a_first_step_runs_after_the_start_is_stored_and_a_write_of_its_own_counts(shared, monkeypatch, first, reports):
    monkeypatch.setattr(dispatcher, "REPORT_START_S", 600.0)
    report, reported = dispatcher.Dispatcher._report_start, []
    monkeypatch.setattr(dispatcher.Dispatcher, "_report_start", lambda *given: reported.append(report(*given)))

    async def status():
        return (await fleet.client.get(taskquorum.current().task_id)).status

    async def work(ctx, data):
        return [await getattr(ctx, first)("look", status), await ctx.step("again", status)]

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work")).result == ["running"] * 2 and len(reported) == reports


@pytest.mark.slow
async def test_a_lone_step_takes_few_calls(shared):
    async def add(number):
        return number + 1

    async def work(ctx, data):
        await ctx.step("add", add, 0)
        with sdk_calls() as calls:
            for number in range(200):
                await ctx.step("add", add, number)
        return len([name for name in calls if not name.startswith(("guard.", "observe.", "_own_timers"))]) / 200

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work")).result < 145
