"""Tests that questions and signals are recorded in the journal, so that each answer reaches the call that waits for it."""

import asyncio
import contextlib
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

import taskquorum
from taskquorum import Suspended
from tests.support.replaying import HOUR, assert_failed, assert_warned, in_both_modes, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("through", ["question", "signal"])
def test_each_step_gets_the_answer_to_its_own_question(site, is_async, through):
    ran = []

    def wait():
        ctx = taskquorum.current()
        return ctx.ask("Allowed?") if through == "question" else ctx.wait_for_signal("allowed")

    @taskquorum.step
    async def tool(command):
        ran.extend([command] if await wait() else [])

    @taskquorum.step
    def plain_tool(command):
        ran.extend([command] if wait() else [])

    async def work(ctx, commands):
        for command in commands:
            await tool(command)

    def plain(ctx, commands):
        for command in commands:
            plain_tool(command)

    task_id = site.submit(work if is_async else plain, ["ls", "drop", "pwd"])
    for answer in (True, False, True):
        task = site.reach(task_id, "input_required")
        if through == "question":
            site.client.give_input(task_id, answer, question=task.questions[0]["id"])
        else:
            site.client.signal("allowed", answer, task_id=task_id)
    result_of(site.finish(task_id))
    assert ran == ["ls", "pwd"]


@in_both_modes
@pytest.mark.parametrize("branches", ["gather", "task group", "threads", "to_thread", "own loop"])
@pytest.mark.slow_cases
def test_branches_that_ask_under_one_name_keep_their_answers_when_their_order_changes(site, branches):
    def amounts(ctx):
        return [5, 9000] if ctx.attempt % 2 else [9000, 5]

    def ask(ctx, amount):
        return [amount, ctx.ask(f"Pay {amount}?", name="approval")]

    async def branch(ctx, amount):
        return [amount, await ctx.ask(f"Pay {amount}?", name="approval")]

    async def work(ctx, data):
        if branches == "task group":
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(branch(ctx, amount)) for amount in amounts(ctx)]
            return sorted(task.result() for task in tasks)
        calls = [asyncio.to_thread(ask, ctx, one) if branches == "to_thread" else branch(ctx, one) for one in amounts(ctx)]
        return sorted(await asyncio.gather(*calls))

    def plain(ctx, data):
        if branches == "own loop":
            return asyncio.run(work(ctx, data))
        with ThreadPoolExecutor(2) as pool:
            return sorted(pool.map(lambda amount: ask(ctx, amount), amounts(ctx)))

    task = site.run(plain if branches in ("threads", "own loop") else work, answers={"Pay 5?": True, "Pay 9000?": False})
    assert result_of(task) == [[5, True], [9000, False]] and len(site.asked) == 2


@in_both_modes
def test_an_answer_does_not_go_to_another_branch_when_the_prompts_vary(site):
    async def work(ctx, data):
        async def branch(amount):
            return [amount, await ctx.ask(f"Pay {amount}? (attempt {ctx.attempt})", name="approval")]

        return sorted(await asyncio.gather(*map(branch, [5, 9000] if ctx.attempt == 1 else [9000, 5])))

    task = site.run(work, answers=lambda prompt: prompt.startswith("Pay 5?"))
    if site.is_strict:
        assert_failed(task, "step_changed", "approval")
    else:
        assert task.result == [[5, True], [9000, False]]
        assert_warned(task, "step_changed", "approval")


@in_both_modes
@pytest.mark.parametrize("swallower", ["gather", "except", "wait", "thread", "step", "converted"])
def test_a_swallowed_suspension_still_asks_and_nothing_runs_before_the_answer(site, swallower):
    paid = []

    async def swallow(ctx):
        with contextlib.suppress(BaseException):
            return await ctx.ask("Pay?", schema={})

    def swallow_in_thread(ctx):
        with contextlib.suppress(BaseException):
            return ctx.ask("Pay?", schema={})

    async def work(ctx, data):
        if swallower == "gather":
            (answer,) = await asyncio.gather(ctx.ask("Pay?", schema={}), return_exceptions=True)
        elif swallower == "wait":
            (done,), _ = await asyncio.wait([asyncio.ensure_future(ctx.ask("Pay?", schema={}))])
            answer = done.exception() or done.result()
        elif swallower == "thread":
            answer = await asyncio.to_thread(swallow_in_thread, ctx)
        elif swallower == "converted":
            try:
                answer = await ctx.ask("Pay?", schema={})
            except Suspended as error:
                raise RuntimeError("the tool has failed") from error
        else:
            answer = await (ctx.step("tool", swallow, ctx) if swallower == "step" else swallow(ctx))
        await ctx.step("pay", paid.append, answer)

    task = site.run(work, answers={"Pay?": "yes"})
    assert result_of(task) is None and paid == ["yes"] and task["retry_count"] == 0


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
def test_a_step_in_finally_does_not_run_at_a_question(site, is_async):
    log = []

    async def work(ctx, data):
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(ctx.effect, "destroy", log.append, "destroy")
            await ctx.ask("Go?")
            await ctx.step("use", log.append, "use")

    def plain(ctx, data):
        try:
            ctx.ask("Go?")
            ctx.step("use", log.append, "use")
        finally:
            ctx.step("destroy", log.append, "destroy")

    result_of(site.run(work if is_async else plain, answers={"Go?": True}))
    assert log == ["use", "destroy"]


@in_both_modes
def test_reminders_are_sent_while_a_question_is_open(site):
    reminders = []

    async def work(ctx, data):
        async def remind():
            for number in range(10):
                await ctx.sleep(HOUR)
                await ctx.step("remind", reminders.append, number)

        reminding = asyncio.create_task(remind())
        try:
            return await ctx.ask("Go?", schema={})
        finally:
            reminding.cancel()

    task_id = site.submit(work)
    for count in (1, 2):
        site.reach(task_id, "input_required")
        site.cluster.skip_time(HOUR)
        until(lambda count=count: len(reminders) == count, "a reminder")
    assert result_of(site.finish(task_id, {"Go?": "yes"})) == "yes" and reminders == [0, 1]


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
def test_a_changed_prompt_uses_the_answer_with_a_warning_or_fails(site, is_async):
    async def work(ctx, data):
        return await ctx.ask(f"Pay {5 if ctx.attempt == 1 else 9000}?", name="approval")

    def plain(ctx, data):
        return ctx.ask(f"Pay {5 if ctx.attempt == 1 else 9000}?", name="approval")

    task = site.run(work if is_async else plain, answers={"Pay 5?": True})
    assert site.is_strict or task.result is True
    (assert_failed if site.is_strict else assert_warned)(task, "step_changed", "approval")


@in_both_modes
def test_an_approval_whose_match_has_changed_is_asked_again(site):
    async def work(ctx, data):
        amount = 5 if ctx.attempt == 1 else 9000
        return await ctx.ask(f"Pay {amount}?", name="approval", match=amount)

    assert result_of(site.run(work, answers={"Pay 5?": True, "Pay 9000?": False})) is False


@in_both_modes
def test_a_question_inside_an_effect_without_verify_is_reported(site):
    paid = []

    async def work(ctx, data):
        async def pay():
            ctx.log("about to ask")
            paid.append(await ctx.ask("Pay?"))

        await ctx.effect("pay", pay)

    task = site.run(work, answers=lambda prompt: prompt == "Pay?")
    assert paid == ([] if site.is_strict else [True])
    (assert_failed if site.is_strict else assert_warned)(task, "question_in_effect", "pay", "verify=")


@pytest.mark.parametrize("otherwise", [None, False, 0])
def test_a_falsy_otherwise_value_is_used_at_the_deadline(site, otherwise):
    async def work(ctx, data):
        past = datetime.now(UTC) - timedelta(seconds=1)
        calls = ctx.ask("Go?", deadline=past, otherwise=otherwise), ctx.wait_for_signal("go", deadline=past, otherwise=otherwise)
        return await asyncio.gather(*calls)

    assert result_of(site.run(work)) == [otherwise, otherwise]


@pytest.mark.parametrize("is_parallel", [True, False])
def test_a_task_asks_more_than_64_questions(site, is_parallel):
    async def work(ctx, count):
        if is_parallel:
            return await asyncio.gather(*(ctx.ask(str(number), schema={}) for number in range(count)))
        return [await ctx.ask(str(number), name="next", schema={}) for number in range(count)]

    assert result_of(site.finish(site.submit(work, 70), int, patience_s=90)) == list(range(70))


@in_both_modes
@pytest.mark.parametrize("forgets", [True, False])
@pytest.mark.slow_cases
def test_addressed_signals_arrive_in_order(site, forgets):
    def work(ctx, count):
        received = ctx.checkpoint or []
        while len(received) < count:
            received.append(ctx.wait_for_signal("message"))
            if forgets:
                ctx.save_checkpoint(received, forget_steps=True)
            if len(received) == 3:
                ctx.sleep(HOUR)
        return received

    task_id, other_id = site.submit(work, 20), site.submit(work, 1)
    for number in range(20):
        site.client.signal("message", number, task_id=task_id)
    site.client.signal("message", "other", task_id=other_id)
    assert result_of(site.finish(task_id)) == list(range(20)) and result_of(site.finish(other_id)) == ["other"]


@in_both_modes
def test_a_signal_is_not_lost_to_a_wait_that_has_timed_out(site):
    async def work(ctx, data):
        received = []
        for _ in range(2):
            try:
                async with ctx.timeout(60):
                    received.append(await ctx.wait_for_signal("message"))
            except TimeoutError:
                received.append(await ctx.ask("Go on?", schema={}))
        return received

    task_id = site.submit(work)
    site.reach(task_id, "input_required")
    site.cluster.skip_time(61)
    until(lambda: [one.get("prompt") for one in site.client.get(task_id).questions] == ["Go on?"], "the question")
    site.client.signal("message", "late", task_id=task_id)
    assert result_of(site.finish(task_id, {"Go on?": "timed out"})) == ["timed out", "late"]
