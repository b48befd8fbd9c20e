"""Tests replay after an error, a code deployment, a checkpoint, a manual retry or a fork."""

import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass

import pytest

import taskquorum
from taskquorum import TaskFailed
from tests.support.replaying import HOUR, assert_failed, assert_warned, in_both_modes, leniently, result_of

pytestmark = pytest.mark.cluster


def failing_once(calls, name):
    def call(*arguments):
        calls[name] += 1
        if calls[name] == 1:
            raise OSError(f"{name} is down")
        return name

    return call


def give_up():
    raise TaskFailed("gave_up", "someone must look at this", retryable=False)


async def shout(ctx, text):
    return text.upper()


# ---- errors --------------------------------------------------------------------------------------


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("interruption", ["sleep", "question", "failure", "manual retry"])
@pytest.mark.slow_cases
def test_a_handled_error_keeps_its_fallback(site, is_async, interruption):
    calls = Counter()

    def interrupt(ctx):
        if interruption in ("sleep", "question"):
            return ctx.sleep(HOUR) if interruption == "sleep" else ctx.ask("Go?")
        return ctx.step("mail", give_up if interruption == "manual retry" and ctx.attempt == 1 else failing_once(calls, "mail"))

    async def work(ctx, data):
        try:
            await ctx.step("card", failing_once(calls, "card"))
        except OSError:
            await ctx.step("wallet", calls.update, ["wallet"])
        await interrupt(ctx)

    def plain(ctx, data):
        try:
            ctx.step("card", failing_once(calls, "card"))
        except OSError:
            ctx.step("wallet", calls.update, ["wallet"])
        interrupt(ctx)

    task = site.run(work if is_async else plain, answers={"Go?": True})
    if interruption == "manual retry":
        calls["mail"] = 1
        site.client.retry(task.id)
        task = site.finish(task.id)
    assert result_of(task) is None and (calls["card"], calls["wallet"]) == (1, 1)


@in_both_modes
def test_a_handled_error_is_not_reopened_when_the_function_keeps_failing(site):
    calls = Counter()

    async def work(ctx, data):
        try:
            await ctx.step("card", failing_once(calls, "card"))
        except OSError:
            await ctx.effect("wallet", calls.update, ["wallet"])
        raise KeyError("a mistake in the code that writes the receipt")

    task = site.run(work)
    assert task.status == "failed" and (calls["card"], calls["wallet"]) == (1, 1)


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
def test_a_step_is_not_silently_tried_again_after_its_compensation(site, is_async):
    calls = Counter()

    async def work(ctx, data):
        try:
            await ctx.step("book hotel", failing_once(calls, "hotel"))
        except OSError:
            await ctx.step("cancel flight", int)
            raise

    def plain(ctx, data):
        try:
            ctx.step("book hotel", failing_once(calls, "hotel"))
        except OSError as error:
            ctx.step("cancel flight", int)
            raise RuntimeError("the trip was not booked") from error

    task = site.run(work if is_async else plain)
    (assert_failed if site.is_strict else assert_warned)(task, "step_failed", "book hotel", "cancel flight", "retry=")
    assert (task.succeeded, calls["hotel"]) == ((False, 1) if site.is_strict else (True, 2))


@in_both_modes
def test_a_manual_retry_does_not_repeat_an_effect_that_succeeded_at_its_second_try(site):
    calls = Counter()

    async def work(ctx, data):
        for _ in range(3):
            with contextlib.suppress(OSError):
                await ctx.effect("pay", failing_once(calls, "pay"), verify=lambda: False)
                break
        await ctx.step("ship", give_up if ctx.attempt == 1 else int)

    task = site.run(work)
    site.client.retry(task.id)
    assert site.finish(task.id).succeeded and calls["pay"] == 2


@in_both_modes
@pytest.mark.parametrize("shape", ["sequence", "plain", "inside a step", "effects", "branches", "checkpoints"])
def test_transient_errors_of_different_steps_do_not_add_up(site, shape):
    calls, names = Counter(), list("abcde")

    async def sequence(ctx):
        return [await ctx.step("turn", failing_once(calls, name), name) for name in names]

    async def work(ctx, data):
        if shape == "inside a step":
            return await ctx.step("agent", sequence, ctx)
        if shape == "effects":
            return [await ctx.effect(name, failing_once(calls, name), verify=lambda: False) for name in names]
        if shape == "branches":
            return (await asyncio.gather(sequence(ctx), ctx.step("other", int)))[0]
        if shape == "checkpoints":
            done = ctx.checkpoint or []
            for name in names[len(done) :]:
                done.append(await ctx.step("turn", failing_once(calls, name), name))
                await ctx.save_checkpoint(done)
            return done
        return await sequence(ctx)

    def plain(ctx, data):
        return [taskquorum.step(name)(failing_once(calls, name))() for name in names]

    assert result_of(site.run(plain if shape == "plain" else work)) == names


@pytest.mark.parametrize("novelty", ["key", "name", "match", "scope", "cleanup", "inner key"])
@leniently
def test_a_new_step_in_each_attempt_does_not_keep_a_failing_task_alive(site, novelty):
    attempts = []

    def broken():
        raise OSError("always")

    async def log_in_and_break():
        await taskquorum.current().step("login", int, key=len(attempts))
        broken()

    async def work(ctx, data):
        attempts.append(number := ctx.attempt)
        if number > 10:
            return
        with ctx.scope(number) if novelty == "scope" else contextlib.nullcontext():
            options = {novelty: number} if novelty in ("key", "match") else {}
            await ctx.step(f"login {number}" if novelty == "name" else "login", int, **options)
        try:
            await ctx.step("fetch", log_in_and_break if novelty == "inner key" else broken)
        finally:
            if novelty == "cleanup":
                await ctx.step("report", int, key=number)

    assert site.run(work).status == "failed" and attempts == [1, 2, 3]


def test_a_handwritten_retry_loop_gets_a_new_try_in_each_attempt(site):
    calls = []

    def fetch():
        calls.append(1)
        if len(calls) <= 3:
            raise OSError("not yet")
        return "ok"

    async def work(ctx, data):
        for tries_left in (1, 0):
            try:
                return await ctx.step("fetch", fetch)
            except OSError:
                if not tries_left:
                    raise
                await ctx.sleep(0.01)

    assert site.run(work).result == "ok" and len(calls) == 4


def test_an_error_that_was_collected_is_tried_again_by_a_retry_from_its_step(site):
    calls = Counter()

    def fetch(page):
        calls[page] += 1
        if page == "b" and calls[page] == 1:
            raise OSError("not yet")
        return page

    async def work(ctx, data):
        found = []
        for page in "abc":
            with contextlib.suppress(OSError):
                found.append(await ctx.step("fetch", fetch, page))
        if len(found) < 3:
            raise RuntimeError("some pages are missing")
        return found

    task = site.run(work)
    assert task.status == "failed" and calls["b"] == 1
    site.client.retry(task.id, from_step=site.number_of(task.id, "fetch", 1))
    assert result_of(site.finish(task.id)) == list("abc")


# ---- deploys -------------------------------------------------------------------------------------


@in_both_modes
@pytest.mark.parametrize("kind", ["step", "closure", "effect", "child", "gathered steps", "question"])
@pytest.mark.parametrize("deployed", ["xab", "ba", "b"])
def test_a_deploy_that_changes_a_list_gives_no_item_the_result_of_another(site, kind, deployed):
    items, done = list("ab"), []

    def upper(item):
        done.append(item)
        return item.upper()

    async def work(ctx, data):
        calls = {
            "closure": lambda item: ctx.step("translate", lambda: upper(item)),
            "effect": lambda item: ctx.effect("translate", upper, item),
            "child": lambda item: ctx.call(site.task(shout, item, name="translate")),
            "question": lambda item: ctx.ask(item, name="translate", schema={}),
        }
        call = calls.get(kind, lambda item: ctx.step("translate", upper, item))
        found = await asyncio.gather(*map(call, items)) if kind == "gathered steps" else [await call(item) for item in items]
        await ctx.ask("Deployed?", schema={})
        return found

    def answer(prompt):
        if prompt == "Deployed?":
            items[:] = deployed
        return prompt.upper()

    site.serve(work, shout)
    task = site.run(work, answers=answer)
    if site.is_strict and not task.succeeded:
        assert task.error["code"] in ("step_changed", "replay_diverged") and "translate" in task.error["message"]
    else:
        assert task.result == list(deployed.upper()), task.error
    assert len(done) == len(set(done))


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
def test_a_recorded_step_that_the_replay_does_not_reach_is_reported(site, is_async):
    async def work(ctx, data):
        await ctx.step("refund" if ctx.attempt == 1 else "ship", int)
        await ctx.sleep(HOUR)

    def plain(ctx, data):
        ctx.step("refund" if ctx.attempt == 1 else "ship", int)
        ctx.sleep(HOUR)

    task = site.run(work if is_async else plain)
    (assert_failed if site.is_strict else assert_warned)(task, "replay_diverged", "refund")
    assert task.succeeded != site.is_strict


# ---- checkpoints ---------------------------------------------------------------------------------


@in_both_modes
@pytest.mark.parametrize("kind", ["argument", "closure", "child", "question", "signal", "uuid", "uuid in a scope"])
@pytest.mark.parametrize("interruption", ["failure", "sleep"])
@pytest.mark.slow_cases
def test_a_loop_that_resumes_from_a_checkpoint_does_not_silently_get_old_results(site, kind, interruption):
    failed = []

    def summarize(ctx, page):
        calls = {
            "argument": lambda: ctx.step("summary", str.upper, page),
            "closure": lambda: ctx.step("summary", lambda: page.upper()),
            "child": lambda: ctx.call(site.task(shout, page)),
            "question": lambda: ctx.ask(page, name="summary", schema={}),
            "signal": lambda: ctx.wait_for_signal("summary"),
        }
        with ctx.scope(page) if "scope" in kind else contextlib.nullcontext():
            return calls.get(kind, lambda: str(ctx.uuid()))()

    def work(ctx, pages):
        done = ctx.checkpoint or []
        for page in pages[len(done) :]:
            if page == "c" and interruption == "failure" and not failed:
                failed.append(page)
                raise OSError("again")
            if page == "c" and interruption == "sleep":
                ctx.sleep(HOUR)
            done.append(summarize(ctx, page))
            ctx.save_checkpoint(done).wait()
        return done

    site.serve(work, shout)
    task_id = site.submit(work, "abcd")
    for summary in "ABCD" if kind == "signal" else "":
        site.client.signal("summary", summary, task_id=task_id)
    task = site.finish(task_id, str.upper if kind == "question" else None)
    if kind in ("signal", "uuid"):  # These calls have no arguments that would distinguish the iterations.
        (assert_failed if site.is_strict else assert_warned)(task, "step_changed", "checkpoint", "ctx.scope")
    elif kind == "uuid in a scope":
        assert len(set(result_of(task))) == 4
    else:
        assert result_of(task) == list("ABCD")


# ---- manual retries and forks --------------------------------------------------------------------


@dataclass
class Invoice:
    customer: str

    def render(self):
        return self.customer.upper()


@in_both_modes
@pytest.mark.parametrize("kind", ["argument", "closure", "dictionary in a closure", "method", "child", "question"])
def test_a_retry_with_other_data_does_not_silently_use_the_old_results(site, kind):
    async def work(ctx, data):
        name = data["customer"]
        calls = {
            "argument": lambda: ctx.step("render", str.upper, name),
            "closure": lambda: ctx.step("render", lambda: name.upper()),
            "dictionary in a closure": lambda: ctx.step("render", lambda: data["customer"].upper()),
            "method": lambda: ctx.step("render", Invoice(name).render),
            "child": lambda: ctx.call(site.task(shout, name)),
            "question": lambda: ctx.ask(name, name="render", schema={}),
        }
        invoice = await calls[kind]()
        await ctx.step("send", give_up if name == "rob" else int)
        return invoice

    site.serve(work, shout)
    task = site.run(work, {"customer": "rob"}, answers=str.upper)
    site.client.retry(task.id, data={"customer": "bob"})
    task = site.finish(task.id, str.upper)
    if kind in ("dictionary in a closure", "method") and task.result != "BOB":
        (assert_failed if site.is_strict else assert_warned)(task, "step_changed", "render")
    else:
        assert result_of(task) == "BOB"


@in_both_modes
@pytest.mark.parametrize("how", ["retry", "fork"])
@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.slow_cases
def test_a_task_runs_again_from_a_step_and_keeps_its_effects(site, how, is_async):
    calls = Counter()

    def count(name):
        calls[name] += 1
        return f"{name} {calls[name]}"

    def program(ctx):
        yield lambda: ctx.step("plan", count, "plan")
        yield lambda: ctx.call(site.task(shout, "child"))
        yield lambda: ctx.step("draft", count, "draft")
        yield lambda: ctx.ask("question", schema={})
        yield lambda: ctx.effect("pay", count, "pay")
        yield lambda: ctx.sleep(HOUR)
        yield lambda: ctx.step("send", count, "send")

    async def work(ctx, data):
        return [await call() for call in program(ctx)]

    def plain(ctx, data):
        return [call() for call in program(ctx)]

    site.serve(work, plain, shout)
    task = site.run(work if is_async else plain, answers=count)
    response = getattr(site.client, how)(task.id, from_step=site.number_of(task.id, "draft"))
    assert [kept["name"] for kept in response["kept"]] == ["pay"]
    again = site.finish(response["id"], count)
    assert result_of(again) == ["plan 1", "CHILD", "draft 2", "question 2", "pay 1", None, "send 2"]


@in_both_modes
def test_a_retry_from_an_inner_step_runs_its_outer_step_again(site):
    calls = Counter()

    @taskquorum.step
    async def model(turn):
        calls[turn] += 1
        return calls[turn]

    @taskquorum.step
    async def agent():
        return [await model(turn) for turn in range(3)]

    async def work(ctx, data):
        return await agent()

    task = site.run(work)
    site.client.retry(task.id, from_step=site.number_of(task.id, "model", 1))
    assert result_of(site.finish(task.id)) == [1, 2, 2]


# ---- cost ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("shape", ["sequence", "plain", "branches", "thread", "checkpoint", "failure", "kept", "forget"])
@pytest.mark.slow_cases
def test_cost_outside_of_steps_is_counted_once(site, shape):
    rounds = 12 if shape == "kept" else 3

    async def loop(ctx, key=None):
        for number in range(rounds):
            tokens = await ctx.step("model", int, "100", key=key)
            if shape == "checkpoint":
                await ctx.save_checkpoint(number)
            ctx.add_cost(tokens=tokens)
            if shape != "failure":
                await ctx.sleep(HOUR, key=key)
            elif ctx.attempt == number + 1:
                raise OSError("again")

    async def work(ctx, data):
        if shape == "forget":
            for number in range(ctx.checkpoint or 0, rounds):
                ctx.add_cost(tokens=await ctx.step("model", int, "100"))
                await ctx.sleep(HOUR)
                await ctx.save_checkpoint(number + 1, forget_steps=True)
        elif shape == "branches":
            await asyncio.gather(loop(ctx, "a"), loop(ctx, "b"))
        else:
            await (asyncio.to_thread(plain, ctx, data) if shape == "thread" else loop(ctx))

    def plain(ctx, data):
        for _ in range(rounds):
            ctx.add_cost(tokens=ctx.step("model", int, "100"))
            ctx.sleep(HOUR)

    assert site.run(plain if shape == "plain" else work, **site.budget()).succeeded
    assert site.tokens_spent() == 100 * rounds * (2 if shape == "branches" else 1)


def test_the_cost_of_a_call_outside_a_step_is_counted_each_time_with_a_warning(site):
    async def work(ctx, data):
        await asyncio.sleep(0.001)  # This stands in for a paid call, which runs again on every replay.
        ctx.add_cost(tokens=100)
        await ctx.sleep(HOUR)

    assert_warned(site.run(work, **site.budget()), "cost_repeated", "add_cost", "into a step")
    assert site.tokens_spent() == 200


def test_cost_before_the_first_call_is_counted_once(site):
    async def work(ctx, data):
        ctx.add_cost(tokens=7)
        await ctx.ask("Go?")
        await ctx.sleep(HOUR)

    assert site.run(work, answers={"Go?": True}, **site.budget()).succeeded and site.tokens_spent() == 7


def test_a_fork_does_not_pay_for_the_steps_that_it_has_copied(site):
    async def work(ctx, data):
        for name in ("plan", "draft"):
            ctx.add_cost(tokens=await ctx.step(name, int, "100"))

    task = site.run(work, **site.budget())
    fork = site.client.fork(task.id, from_step=site.number_of(task.id, "draft"))
    assert site.finish(fork["id"]).succeeded and site.tokens_spent() == 300
