"""Tests replay with races, cancellation, isolated processes and large journals."""

import asyncio
import contextlib
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Cancelled, TaskFailed
from taskquorum.agent.replay.waits import KEEP_FROM_ENTRIES
from tests.support import isolated_programs
from tests.support.replaying import HOUR, assert_failed, assert_warned, flaky, in_both_modes, result_of
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster


async def double(ctx, number):
    return 2 * number


def nobody_runs_this(ctx, data): ...


# ---- races and timers ----------------------------------------------------------------------------


@in_both_modes
@pytest.mark.parametrize("race", ["wait", "as_completed", "wait_for", "threads"])
@pytest.mark.slow_cases
def test_a_child_that_ends_after_it_has_lost_a_race_does_not_win_the_replay(site, race):
    paths, may_end = [], threading.Event()

    def slow(ctx, data):
        may_end.wait(20)
        return "child"

    async def work(ctx, data):
        child = asyncio.ensure_future(ctx.call(site.task(slow)))
        if race == "wait":
            await asyncio.wait([child, asyncio.ensure_future(ctx.sleep(0.05))], return_when=asyncio.FIRST_COMPLETED)
            has_won = child.done()
        elif race == "as_completed":
            has_won = await next(asyncio.as_completed([child, ctx.sleep(0.05)]))
        elif race == "threads":
            in_thread = asyncio.ensure_future(asyncio.to_thread(ctx.sleep, 0.05))
            await asyncio.wait([child, in_thread], return_when=asyncio.FIRST_COMPLETED)
            has_won = child.done()
        else:
            has_won = None
            with contextlib.suppress(TimeoutError):
                has_won = await asyncio.wait_for(asyncio.shield(child), 0.1)
        await ctx.step("ship" if has_won else "refund", paths.append, "ship" if has_won else "refund")
        may_end.set()
        await child
        await ctx.sleep(HOUR)

    site.serve(work, slow)
    task = site.run(work)
    if race == "threads" and (task.warnings or not task.succeeded):  # Replay does not reproduce the order of threads.
        (assert_failed if site.is_strict else assert_warned)(task, "replay_diverged", "refund")
    else:
        assert result_of(task) is None and paths == ["refund"]


@pytest.mark.parametrize("pause", ["asyncio.sleep", "thread", "blob", "checkpoint", "lock"])
def test_a_long_timer_does_not_stop_a_branch_that_is_working(site, pause, monkeypatch):
    for module in ("replay.branches", "replay.waits"):  # A request to a busy node can outlast the default of 1 s.
        monkeypatch.setattr(f"taskquorum.agent.{module}.UNCLEAR_S", 10.0)

    async def work(ctx, data):
        async def job():
            await ctx.step("first", int)
            if pause == "lock":
                async with ctx.lock(site.prefix + "door"):
                    pass
            else:
                await {
                    "asyncio.sleep": lambda: asyncio.sleep(0.1),
                    "thread": lambda: asyncio.to_thread(ctx.wait, 0.1),
                    "blob": lambda: ctx.upload_blob(b"report"),
                    "checkpoint": lambda: ctx.save_checkpoint(1),
                }[pause]()
            return await ctx.step("second", int, "2")

        branches = [asyncio.ensure_future(ctx.sleep(HOUR)), asyncio.ensure_future(job())]
        (winner,), _ = await asyncio.wait(branches, return_when=asyncio.FIRST_COMPLETED)
        return [winner.result(), ctx.attempt]

    assert result_of(site.run(work)) == [2, 1]


def test_a_sleep_holds_no_slot_and_lets_running_steps_finish(site):
    ran, release = Counter(), asyncio.Event()

    async def slow():
        ran["slow"] += 1
        await release.wait()

    async def sleeper(ctx, data):
        async def other():
            await ctx.step("slow", slow)
            await ctx.step("next", ran.update, ["next"])

        await ctx.sleep(0.01, name="nap")
        asyncio.get_running_loop().call_later(0.1, release.set)
        await asyncio.gather(ctx.sleep(HOUR), other(), return_exceptions=True)
        return ctx.attempt

    site.serve(sleeper, double, slots=1)
    task_id = site.submit(sleeper)
    assert site.reach(task_id, "delayed").raw["steps"]["sleeps_until"] and ran == {"slow": 1, "next": 1}
    assert site.run(double, 2).result == 4
    assert site.finish(task_id).result == 2 and ran == {"slow": 1, "next": 1}


def test_a_polling_branch_in_a_task_group_is_not_mistaken_for_a_heartbeat(site):
    async def work(ctx, data):
        async def poll():
            for _ in range(14):
                await asyncio.sleep(0.1)
            await ctx.step("collect", int)
            timer.cancel()

        async with asyncio.TaskGroup() as group:
            timer = group.create_task(ctx.sleep(HOUR))
            group.create_task(poll())
        return ctx.attempt

    assert result_of(site.run(work)) == 1


@in_both_modes
@pytest.mark.parametrize("child_fails", [True, False])
def test_a_child_that_ends_after_its_task_group_has_failed_does_not_run_again(site, child_fails):
    has_started, may_end, children = threading.Event(), threading.Event(), []

    def child(ctx, data):
        children.append(ctx.task_id)
        has_started.set()
        assert may_end.wait(TIMEOUT_S)
        if child_fails:
            raise TaskFailed("child_is_down", retryable=False)
        return "done"

    def fails_once():
        assert has_started.wait(TIMEOUT_S)
        if not may_end.is_set():
            raise OSError("down")

    async def outcome_of_child(ctx):
        try:
            return await ctx.call(site.task(child), cancel_child=False)
        except TaskFailed as error:
            return error.code

    async def work(ctx, data):
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.step("sibling", fails_once))
                called = group.create_task(outcome_of_child(ctx))
        except* OSError:
            may_end.set()
            await asyncio.get_running_loop().run_in_executor(None, lambda: site.client.wait(children[0], timeout_s=TIMEOUT_S))
            raise
        return called.result()

    site.serve(work, child)
    assert result_of(site.run(work)) == ("child_is_down" if child_fails else "done")
    assert len(children) == 1


@pytest.mark.parametrize("is_handled", [False, True])
def test_a_siblings_error_cancels_a_child_only_if_the_function_goes_on(site, is_handled):
    child_ids, sibling = [], flaky(1)

    async def child(ctx, data):
        child_ids.append(ctx.task_id)
        return await ctx.wait_for_signal("booked")

    def after_the_start():
        until(lambda: child_ids, "the child has started")
        return sibling()

    async def work(ctx, data):
        with contextlib.suppress(ExceptionGroup) if is_handled else contextlib.nullcontext():
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.step("sibling", after_the_start))
                called = group.create_task(ctx.call(site.task(child)))
        return await ctx.wait_for_signal("booked") if is_handled else called.result()

    site.serve(work, child)
    task_id = site.submit(work)
    until(lambda: sibling.calls == 2 - is_handled, "the sibling has run")
    if is_handled:
        site.reach(child_ids[0], "cancelled")
    site.client.signal("booked", "seat", task_id=task_id if is_handled else child_ids[0])
    assert result_of(site.finish(task_id)) == "seat"
    assert site.client.get(child_ids[0]).succeeded is not is_handled


def test_a_child_that_has_timed_out_does_not_book_beside_its_replacement(site):
    booked = []

    async def book(ctx, hours):
        await ctx.sleep(hours * HOUR)
        await ctx.effect("book", booked.append, hours)

    async def work(ctx, data):
        try:
            async with ctx.timeout(HOUR / 2):
                await ctx.call(site.task(book, 2))
        except TimeoutError:
            await ctx.call(site.task(book, 0))

    site.serve(work, book)
    task_id = site.submit(work)
    [slow] = until(lambda: site.client.list(task_type=site.prefix + "book", status="delayed").items, "the child sleeps")
    site.reach(task_id, "waiting")
    site.cluster.skip_time(HOUR)
    site.reach(slow["id"], "cancelled")
    assert site.finish(task_id).succeeded and booked == [0]


# ---- cancels -------------------------------------------------------------------------------------

STATUS_WHILE = {"sleep": "delayed", "child": "waiting", "question": "input_required", "signal": "input_required"}


def wait_for(site, ctx, what):
    return {
        "sleep": lambda: ctx.sleep(HOUR),
        "child": lambda: ctx.call(site.task(nobody_runs_this)),
        "question": lambda: ctx.ask("Go?"),
        "signal": lambda: ctx.wait_for_signal("never"),
    }[what]()


@pytest.mark.parametrize("what", STATUS_WHILE)
@pytest.mark.parametrize("form", ["async", "plain", "watching", "own loop", "kept", "kept plain"])
def test_a_task_that_is_cancelled_while_it_is_suspended_cleans_up(site, form, what):
    log, padding = [], range(KEEP_FROM_ENTRIES if "kept" in form else 0)

    async def work(ctx, data):
        await asyncio.gather(*(ctx.step("pad", int, number) for number in padding))
        if form == "watching" and ctx.cancelled:
            return
        await ctx.step("create", log.append, "create")
        try:
            await wait_for(site, ctx, what)
            await ctx.step("use", log.append, "use")
        finally:
            await ctx.effect("destroy", log.append, "destroy")

    def plain(ctx, data):
        if form == "own loop":
            return asyncio.run(work(ctx, data))
        for number in padding:
            ctx.step("pad", int, number)
        ctx.step("create", log.append, "create")
        try:
            wait_for(site, ctx, what)
            ctx.step("use", log.append, "use")
        except Cancelled:
            ctx.step("destroy", log.append, "destroy")
            raise

    site.is_strict = True
    task_id = site.submit(plain if form in ("plain", "own loop", "kept plain") else work)
    site.reach(task_id, STATUS_WHILE[what])
    site.client.cancel(task_id)
    task = site.finish(task_id, patience_s=10)
    assert (task.status, log, task.questions) == ("cancelled", ["create", "destroy"], [])


@pytest.mark.parametrize("is_async", [True, False])
def test_a_cancel_during_a_replay_waits_until_the_function_is_inside_its_try_block(site, is_async):
    log, is_replaying, go_on = [], threading.Event(), threading.Event()

    def hold(ctx):
        if ctx.attempt == 2:
            is_replaying.set()
            go_on.wait(20)

    async def work(ctx, data):
        await asyncio.to_thread(hold, ctx)
        await ctx.step("create", log.append, "create")
        try:
            await ctx.ask("First?")
            await ctx.ask("Second?")
        finally:
            await ctx.step("destroy", log.append, "destroy")

    def plain(ctx, data):
        hold(ctx)
        ctx.step("create", log.append, "create")
        try:
            ctx.ask("First?")
            ctx.ask("Second?")
        finally:
            ctx.step("destroy", log.append, "destroy")

    task_id = site.submit(work if is_async else plain)
    site.reach(task_id, "input_required")
    site.client.give_input(task_id, True)
    assert is_replaying.wait(20)
    site.client.cancel(task_id)
    site.reach(task_id, "cancelling")
    go_on.set()
    assert site.finish(task_id, patience_s=10).status == "cancelled" and log == ["create", "destroy"]


@pytest.mark.parametrize("where", ["branches", "inside a step", "after a checkpoint", "after a handled error", "threads"])
def test_the_cleanup_after_a_cancel_is_reached_wherever_the_task_waits(site, where):
    log = []

    async def rent(ctx, name):
        try:
            await ctx.ask("Go?", key=name)
        finally:
            await ctx.step("destroy", log.append, name, key=name)

    def rent_in_thread(ctx, name):
        try:
            ctx.ask("Go?", key=name)
        finally:
            ctx.step("destroy", log.append, name, key=name)

    async def work(ctx, data):
        if where == "after a checkpoint" and ctx.checkpoint is None:
            await ctx.save_checkpoint(await ctx.step("prepare", int))
        if where == "after a handled error":
            with contextlib.suppress(ValueError):
                await ctx.step("parse", int, "x")
        if where == "branches":
            return await asyncio.gather(rent(ctx, "a"), rent(ctx, "b"))
        await (ctx.step("tool", rent, ctx, "a") if where == "inside a step" else rent(ctx, "a"))

    def plain(ctx, data):
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(rent_in_thread, [ctx, ctx], "ab"))

    task_id = site.submit(plain if where == "threads" else work)
    site.reach(task_id, "input_required")
    site.client.cancel(task_id)
    assert site.finish(task_id, patience_s=10).status == "cancelled"
    assert sorted(log) == (["a", "b"] if where in ("branches", "threads") else ["a"])


@pytest.mark.parametrize("is_async", [True, False])
def test_a_function_that_ignores_a_cancel_still_ends(site, is_async):
    async def work(ctx, data):
        for _ in range(3):
            with contextlib.suppress(asyncio.CancelledError, Cancelled):
                await ctx.sleep(HOUR)

    def plain(ctx, data):
        for _ in range(3):
            with contextlib.suppress(Cancelled):
                ctx.sleep(HOUR)

    task_id = site.submit(work if is_async else plain)
    site.reach(task_id, "delayed")
    site.client.cancel(task_id)
    assert site.finish(task_id, patience_s=10).status == "cancelled"


def test_a_cancel_reaches_a_plain_function_that_waits_for_a_quota(site):
    quota, log, release = site.prefix + "model", [], threading.Event()
    site.client.put_quota(quota, concurrency=1)

    def hold(name):
        log.append(name)
        release.wait(20)

    def work(ctx, name):
        log.append(f"{name} waits")
        ctx.step("model", hold, name, quota=quota)

    site.submit(work, "first")
    until(lambda: "first" in log, "the first call")
    task_id = site.submit(work, "second")
    until(lambda: "second waits" in log, "the second task")
    site.client.cancel(task_id)
    assert site.finish(task_id, patience_s=10).status == "cancelled" and "second" not in log
    release.set()


@pytest.mark.parametrize("how", ["kill", "no agent"])
def test_a_suspended_task_ends_without_its_cleanup(site, how):
    attempts = []

    async def work(ctx, data):
        attempts.append(ctx.attempt)
        await ctx.ask("Go?")

    task_id = site.submit(work)
    site.reach(task_id, "input_required")
    if how == "no agent":
        site.stop_agents()
    site.client.cancel(task_id, kill=how == "kill")
    site.cluster.skip_time(31)
    assert site.finish(task_id).status == "cancelled" and attempts == [1]


def test_the_children_of_a_cancelled_task_clean_up_too(site):
    log = []

    async def child(ctx, name):
        try:
            await ctx.sleep(HOUR)
        finally:
            await ctx.step("destroy", log.append, name)

    async def work(ctx, data):
        try:
            await ctx.gather(site.task(child, name) for name in "ab")
        finally:
            await ctx.step("destroy", log.append, "parent")

    site.serve(work, child, slots=1)
    task_id = site.submit(work)
    site.reach(task_id, "waiting")
    for step in site.client.steps(task_id):
        site.reach(step["child_id"], "delayed")
    site.client.cancel(task_id)
    assert site.finish(task_id, patience_s=10).status == "cancelled"
    until(lambda: sorted(log) == ["a", "b", "parent"], "all three cleanups")


# ---- isolated processes --------------------------------------------------------------------------


def test_an_isolated_function_is_replayed_like_any_other(site, tmp_path):
    site.is_strict = True
    site.serve(isolated_programs.checkout, isolated_programs.echo, isolation="process")
    task = site.run(isolated_programs.checkout, str(tmp_path / "log"), answers={"Pay 5?": True}, **site.budget())
    assert result_of(task) == ["block", True, "child"]
    assert (tmp_path / "log").read_text().split() == ["card", "card", "wallet-5", "block"] and site.tokens_spent() == 10


@in_both_modes
def test_an_isolated_function_has_the_mode_of_its_agent(site, tmp_path):
    site.serve(isolated_programs.vary, isolation="process")
    task = site.run(isolated_programs.vary, str(tmp_path / "log"))
    (assert_failed if site.is_strict else assert_warned)(task, "step_changed", "send")
    assert (tmp_path / "log").read_text().split() == ["attempt-1"]


@pytest.mark.parametrize("function", [isolated_programs.rent, isolated_programs.rent_plainly])
def test_an_isolated_function_cleans_up_after_a_cancel(site, tmp_path, function):
    site.serve(function, isolation="process")
    task_id = site.submit(function, str(tmp_path / "log"))
    site.reach(task_id, "delayed")
    site.client.cancel(task_id)
    assert site.finish(task_id).status == "cancelled" and (tmp_path / "log").read_text().split() == ["create", "destroy"]


# ---- large journals ------------------------------------------------------------------------------


@pytest.mark.parametrize("shape", ["steps", "branches", "equal steps", "sleeps", "children"])
def test_the_work_for_parallel_calls_grows_linearly(site, shape):
    """Counts the calls of Python functions on the agent's loop, because a count does not depend on the speed of the machine."""
    counted = Counter()

    async def echo(number):
        return number

    async def work(ctx, width):
        async def branch(number):
            return await ctx.step("second", echo, await ctx.step("first", echo, number))

        def count(frame, event, argument):
            counted[width] += event == "call"

        calls = {
            "steps": lambda number: ctx.step("echo", echo, number),
            "branches": branch,
            "equal steps": lambda number: ctx.step("echo", echo, 0),
            "sleeps": lambda number: ctx.sleep(number / 10_000),
            "children": lambda number: ctx.call(site.task(double, number)),
        }
        sys.setprofile(count)
        await asyncio.gather(*map(calls[shape], range(width)))
        # Reading the fence forces a replay, because the agent then cannot keep the function in memory.
        await ctx.ask("Replay?", name=str(ctx.fence > 0))
        sys.setprofile(None)

    site.serve(work, double, slots=32)
    for width in (60, 240):
        result_of(site.finish(site.submit(work, width), {"Replay?": True}, patience_s=60))
    assert counted[240] < 6 * counted[60], counted
