"""The options and arguments of steps, the `@step` decorator, scopes, and recorded time and randomness."""

import asyncio
import inspect
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

import taskquorum
from taskquorum import Retry, TaskFailed
from tests.support.replaying import HOUR, assert_failed, flaky, in_both_modes, result_of, warning_codes
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

AT_ONCE = Retry(attempts=3, backoff_s=0)


# ---- retry= and timeout= -------------------------------------------------------------------------


@pytest.mark.parametrize("is_async", [True, False])
def test_retry_repeats_a_step_before_the_function_sees_its_error(site, is_async):
    fetch = flaky(2)

    async def work(ctx, data):
        return [await ctx.step("fetch", fetch, retry=AT_ONCE), ctx.attempt]

    def plain(ctx, data):
        return [taskquorum.step("fetch", retry=AT_ONCE)(fetch)(), ctx.attempt]

    assert result_of(site.run(work if is_async else plain)) == ["ok", 1] and fetch.calls == 3


@in_both_modes
def test_the_last_error_of_a_retried_step_is_recorded(site):
    fetch = flaky(99)

    async def work(ctx, data):
        try:
            await ctx.step("fetch", fetch, retry=AT_ONCE)
        except OSError as error:
            await ctx.sleep(HOUR)
            return str(error)

    assert result_of(site.run(work)) == "failure 3" and fetch.calls == 3


def test_retry_skips_unlisted_and_non_retryable_errors(site):
    fetch, refusals = flaky(99), []

    def refuse():
        refusals.append(1)
        raise TaskFailed("no_address", "there is none", retryable=False)

    async def work(ctx, data):
        with pytest.raises(OSError):
            await ctx.step("fetch", fetch, retry=Retry(backoff_s=0, on=KeyError))
        await ctx.step("send", refuse, retry=AT_ONCE)

    assert_failed(site.run(work), "no_address")
    assert (fetch.calls, len(refusals)) == (1, 1)


def test_a_retried_effect_is_verified_before_it_is_repeated(site):
    payments = []

    def pay(amount):
        payments.append(amount)
        raise OSError("the response was lost")

    async def work(ctx, data):
        return await ctx.effect("pay", pay, 5, verify=lambda amount: amount in payments and "receipt", retry=AT_ONCE)

    assert result_of(site.run(work)) == "receipt" and payments == [5]


@in_both_modes
def test_a_retried_step_keeps_its_inner_results_and_answers(site):
    draft, send = flaky(0, "text"), flaky(2, "sent")

    async def work(ctx, data):
        async def publish():
            return [await ctx.step("draft", draft), await ctx.ask("Publish?"), await ctx.step("send", send)]

        found = await ctx.step("publish", publish, retry=AT_ONCE)
        await ctx.sleep(HOUR)
        return found

    assert result_of(site.run(work, answers={"Publish?": True})) == ["text", True, "sent"]
    assert (draft.calls, send.calls, site.asked) == (1, 3, ["Publish?"])


def test_a_cancel_does_not_wait_for_the_backoff_of_a_plain_function(site):
    fetch = flaky(99)

    def work(ctx, data):
        ctx.step("fetch", fetch, retry=Retry(backoff_s=60))

    task_id = site.submit(work)
    until(lambda: fetch.calls, "the first call")
    site.client.cancel(task_id)
    assert site.finish(task_id, patience_s=10).status == "cancelled" and fetch.calls == 1


@pytest.mark.parametrize("is_async", [True, False])
def test_a_step_that_timed_out_is_not_called_again_in_a_replay(site, is_async):
    calls, release = [], threading.Event()

    def slow():
        calls.append(1)
        release.wait(20)

    async def work(ctx, data):
        with pytest.raises(TimeoutError, match="slow"):
            await ctx.step("slow", slow, timeout=0.05)
        await ctx.sleep(HOUR)

    def plain(ctx, data):
        with pytest.raises(TimeoutError, match="slow"):
            ctx.step("slow", slow, timeout=0.05)
        ctx.sleep(HOUR)

    task = site.run(work if is_async else plain)
    release.set()
    assert task.succeeded and len(calls) == 1
    assert warning_codes(task) == (set() if is_async else {"step_in_other_thread"})


def test_the_timeout_applies_to_each_try(site):
    tries = []

    async def fetch():
        tries.append(1)
        if len(tries) < 3:
            await asyncio.Event().wait()
        return "ok"

    async def work(ctx, data):
        return await ctx.step("fetch", fetch, timeout=0.05, retry=AT_ONCE)

    assert result_of(site.run(work)) == "ok"


# ---- arguments -----------------------------------------------------------------------------------


def test_keyword_arguments_reach_the_function(site):
    def echo(**keywords):
        return keywords

    decorated = taskquorum.step(echo)

    def work(ctx, data):
        return [
            ctx.step("direct", echo, model="m"),
            ctx.step("reserved", echo, kwargs={"key": 1, "timeout": 2, "name": 3}),
            ctx.effect("effect", echo, amount=5),
            decorated(key=1, timeout=2, name=3, kwargs=4),
        ]

    reserved = {"key": 1, "timeout": 2, "name": 3}
    assert result_of(site.run(work)) == [{"model": "m"}, reserved, {"amount": 5}, reserved | {"kwargs": 4}]


def test_an_async_function_behind_a_plain_wrapper_can_be_a_decorated_step(site):
    """The methods of the OpenAI and Anthropic clients are wrapped like this."""
    calls = []

    async def create(prompt):
        calls.append(prompt)
        return prompt.upper()

    def wrapped(*arguments):
        return create(*arguments)

    wrapped.__wrapped__ = create

    async def work(ctx, data):
        reply = await taskquorum.step(wrapped)("hello")
        await ctx.sleep(HOUR)
        return reply

    assert result_of(site.run(work)) == "HELLO" and calls == ["hello"]


@pytest.mark.parametrize("is_decorated", [True, False])
@pytest.mark.parametrize("is_async", [True, False])
def test_a_generator_function_is_rejected_as_a_step(site, is_async, is_decorated):
    async def async_words():
        yield "a"

    def words():
        yield "a"

    function = async_words if is_async else words

    def work(ctx, data):
        return taskquorum.step(function)() if is_decorated else ctx.step("words", function)

    task = site.run(work)
    assert task.status == "failed" and "generator" in task.error["message"]


# ---- scopes, time and randomness -----------------------------------------------------------------


@in_both_modes
def test_scopes_keep_equal_calls_of_branches_apart(site):
    async def work(ctx, data):
        async def tool(call):
            async def run():
                """Plain functions would run in threads, and either branch could then ask first."""
                return call["id"]

            with ctx.scope(call["id"]):
                return [await ctx.step("run", run), await ctx.ask("Allowed?")]

        calls = [{"id": "a"}, {"id": "b"}]
        found = await asyncio.gather(*map(tool, calls if ctx.attempt == 1 else reversed(calls)))
        return sorted(found)

    answers = iter([True, False])
    assert result_of(site.run(work, answers=lambda _: next(answers))) == [["a", True], ["b", False]]


@in_both_modes
@pytest.mark.parametrize("is_async", [True, False])
def test_time_and_random_values_are_the_same_in_every_attempt(site, is_async):
    seen = []

    async def work(ctx, data):
        seen.append([await ctx.now(), *await asyncio.gather(ctx.uuid(), ctx.uuid()), await ctx.random(), await ctx.random()])
        await ctx.sleep(HOUR)

    def plain(ctx, data):
        seen.append([ctx.now(), ctx.uuid(), ctx.uuid(), ctx.random(), ctx.random()])
        ctx.sleep(HOUR)

    result_of(site.run(work if is_async else plain))
    first, replayed = seen
    assert first == replayed and len(set(first)) == 5 and first[0].tzinfo is not None and first[1].version == 4


@in_both_modes
def test_a_task_sleeps_until_a_date(site):
    async def work(ctx, data):
        await ctx.sleep(datetime(2001, 1, 1, tzinfo=UTC))
        attempt = await ctx.step("attempt", lambda: ctx.attempt)
        await ctx.sleep(await ctx.now() + timedelta(minutes=30))
        return [attempt, ctx.attempt]

    assert result_of(site.run(work)) == [1, 2]


def test_a_date_without_a_time_zone_is_refused(site):
    async def work(ctx, data):
        with pytest.raises(ValueError, match="zone"):
            await ctx.sleep(datetime(2100, 1, 1))

    result_of(site.run(work))


@in_both_modes
@pytest.mark.parametrize("waits_for", ["question", "signal", "child", "sleep"])
@pytest.mark.slow_cases
def test_a_durable_time_limit_expires_while_the_task_is_suspended(site, waits_for):
    def nobody_runs_this(ctx, data): ...

    async def work(ctx, data):
        calls = {
            "question": lambda: ctx.ask("Go?", schema={}),
            "signal": lambda: ctx.wait_for_signal(site.prefix + "go"),
            "child": lambda: ctx.call(site.task(nobody_runs_this), cancel_child=True),
            "sleep": lambda: ctx.sleep(100 * HOUR),
        }
        with pytest.raises(TimeoutError):
            async with ctx.timeout(60):
                await calls[waits_for]()
        return await ctx.ask("Escalate?", schema={})

    task_id = site.submit(work)
    site.reach(task_id, {"child": "waiting", "sleep": "delayed"}.get(waits_for, "input_required"))
    site.cluster.skip_time(61)
    until(lambda: [one["prompt"] for one in site.client.get(task_id).questions] == ["Escalate?"], "the next question")
    assert result_of(site.finish(task_id, {"Escalate?": "yes"})) == "yes"


@in_both_modes
def test_a_time_limit_that_was_met_does_not_expire_in_a_later_replay(site):
    async def work(ctx, data):
        async with ctx.timeout(600), ctx.timeout(60):
            answer = await ctx.ask("Go?", schema={})
        await ctx.sleep(HOUR)
        await ctx.sleep(HOUR)
        return answer

    assert result_of(site.run(work, answers={"Go?": "yes"})) == "yes"


@pytest.mark.parametrize("cancel_child", [True, False])
def test_the_child_that_loses_a_race_is_cancelled_on_request(site, cancel_child):
    def nobody_runs_this(ctx, data): ...

    async def work(ctx, data):
        child = asyncio.ensure_future(ctx.call(site.task(nobody_runs_this), cancel_child=cancel_child))
        await ctx.sleep(0.05)
        child.cancel()
        await ctx.ask("Done?")

    task_id = site.submit(work)
    site.reach(task_id, "input_required")
    (child_id,) = [step["child_id"] for step in site.client.steps(task_id) if step["kind"] == "child"]
    assert site.client.get(child_id).status == ("cancelled" if cancel_child else "ready")
    result_of(site.finish(task_id, {"Done?": True}))


@pytest.mark.parametrize("is_async", [True, False])
def test_code_guarded_by_is_replaying_runs_once(site, is_async):
    reached = []

    def child(ctx, data): ...

    def calls(ctx):
        yield lambda: ctx.step("a", int)
        yield lambda: ctx.sleep(HOUR)
        yield lambda: ctx.call(site.task(child))
        yield lambda: ctx.ask("Go?")
        yield lambda: ctx.step("b", int)
        yield lambda: ctx.sleep(HOUR)

    async def work(ctx, data):
        for point, call in enumerate(calls(ctx)):
            reached.extend([] if ctx.is_replaying else [point])
            await call()
        return ctx.is_replaying

    def plain(ctx, data):
        for point, call in enumerate(calls(ctx)):
            reached.extend([] if ctx.is_replaying else [point])
            call()
        return ctx.is_replaying

    site.serve(work, plain, child)
    assert result_of(site.run(work if is_async else plain, answers={"Go?": True})) is False
    assert reached == list(range(6))


# ---- the decorator -------------------------------------------------------------------------------


def test_an_async_step_is_a_coroutine_function_inside_and_outside_a_task(site):
    class Shop:
        @taskquorum.step
        async def price(self, item):
            return [item, taskquorum.current_or_none() is not None]

    async def work(ctx, data):
        return await asyncio.create_task(Shop().price("tea"))

    assert inspect.iscoroutinefunction(Shop().price) and inspect.iscoroutinefunction(Shop.price)
    assert asyncio.run(Shop().price("tea")) == ["tea", False]
    assert result_of(site.run(work)) == ["tea", True]


def test_a_step_in_a_thread_without_the_context_runs_and_logs_the_remedy(site, caplog):
    @taskquorum.step
    def shout(word):
        return word.upper()

    async def work(ctx, data):
        with ThreadPoolExecutor(1) as pool:
            return await asyncio.get_running_loop().run_in_executor(pool, shout, "a")

    with caplog.at_level(logging.WARNING):
        assert site.run(work).result == "A"
    assert "'shout'" in caplog.text and "copy_context" in caplog.text
