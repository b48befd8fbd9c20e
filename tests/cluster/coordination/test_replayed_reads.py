"""Tests `ctx.read` in tasks that are replayed after the key has changed."""

import asyncio
import contextlib
import threading
import time

import pytest

from taskquorum import Client
from tests.support.fleet import fleet_of
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.cluster


async def approve_after_change(fleet, task, changes):
    """Changes keys during the task's first question, and approves all. Returns the final state and the number of questions."""
    task_id = (await fleet.client.submit(task)).id
    await fleet.reaches(task_id, "input_required")
    for key, value in changes.items():
        await fleet.client.kv_put(key, value)
    for asked in range(5):
        state = await fleet.client.wait(task_id, until="input_required", timeout_s=TIMEOUT_S)
        if state.ended:
            return state, asked
        await fleet.client.give_input(task_id, True, question=state.questions[0]["id"])
    pytest.fail("the task keeps asking")


@pytest.mark.parametrize(
    ("is_strict", "policy", "outcome", "questions"),
    [
        (True, None, "12", 2),
        (True, "priority", "12", 2),
        (True, "wait", "10", 1),
        (True, "reject", "stale_read", 1),
        (False, None, "12", 2),
    ],
)
async def test_the_policy_decides_about_a_key_that_changes_during_a_wait(shared, is_strict, policy, outcome, questions):
    async def quote(ctx, key):
        text = await ctx.step("draft", str, await ctx.read(key))
        await ctx.ask("Send it?")
        return text

    async with fleet_of(shared, quote, strict_replay=is_strict) as fleet:
        key = fleet.prefix
        await fleet.client.kv_put(key, 10)
        state, asked = await approve_after_change(fleet, fleet.task("quote", key, conflict_policy=policy), {key: 12})
        conflicts = (await fleet.client.conflicts(task=state.id)).items
    assert (state.result if state.succeeded else state.error["code"], asked) == (outcome, questions)
    assert [conflict["kind"] for conflict in conflicts] == ["state"]


async def test_changed_code_still_fails_beside_a_changed_key(shared):
    async def work(ctx, key):
        await ctx.step("unstable", str, ctx.fence)
        await ctx.step("draft", str, await ctx.read(key))
        await ctx.ask("Send it?")

    async with fleet_of(shared, work, strict_replay=True) as fleet:
        state, _ = await approve_after_change(fleet, fleet.task("work", fleet.prefix, conflict_policy="wait"), {fleet.prefix: 1})
    assert state.error["code"] == "step_changed"


@pytest.mark.parametrize("guard", ["claim", "lock", None])
@pytest.mark.parametrize("later_read", [None, "stock", "price"])
async def test_an_update_happens_once_and_later_reads_are_checked(shared, guard, later_read):
    written = []

    async def put(left):
        written.append(left)
        await fleet.client.kv_put(stock, left)

    async def sell(ctx, data):
        async with ctx.lock(stock) if guard == "lock" else contextlib.nullcontext():
            await ctx.step("put", put, await ctx.read(stock) - 1)
        shown = later_read and await ctx.step("show", str, await ctx.read(fleet.prefix + later_read))
        await ctx.ask("Send it?")
        return shown

    async with fleet_of(shared, sell, strict_replay=True) as fleet:
        stock = f"{fleet.prefix}stock"
        await fleet.client.kv_put(stock, 100)
        task = fleet.task("sell", writes=[f"state/{stock}"] if guard == "claim" else [])
        state, _ = await approve_after_change(fleet, task, {stock: 7, f"{fleet.prefix}price": 7})
    assert (state.status, state.result, state.warnings, written) == ("completed", later_read and "7", [], [99])


async def test_reruns_on_a_busy_key_slow_down_and_have_no_limit(shared):
    starts = []

    async def work(ctx, key):
        starts.append(time.monotonic())
        await ctx.read(key)
        if len(starts) < 6:
            assert shared.leader().call("PUT", f"/state/{key}", {"value": len(starts)}).status < 300

    async with fleet_of(shared, work) as fleet:
        state = await fleet.run("work", fleet.prefix, conflict_policy="priority", retry={"max_attempts": 1})
    assert state.succeeded and [warning["code"] for warning in state.warnings] == ["key_busy"]
    assert starts[5] - starts[4] > 0.7


@pytest.mark.parametrize("shape", ["second write", "checkpoint", "read in the block"])
async def test_a_rerun_after_an_idempotent_update_keeps_a_rivals_change(shared, shape):
    """Each task adds itself to a set. Before it completes, a rival does so too, and changes another key."""
    runs = []

    async def add(members):
        await fleet.client.kv_put(fleet.prefix, sorted({*members, "task"}))

    async def work(ctx, key):
        async with ctx.lock(key):
            members = ctx.checkpoint or await ctx.read(key)
            if shape == "checkpoint":
                await ctx.save_checkpoint(members)
                await ctx.read(f"{key}other")
            await ctx.step("add", add, members)
            if shape == "second write":
                await ctx.read(f"{key}other")
                await ctx.step("add again", add, members)
            if shape == "read in the block":
                await ctx.step("show", str, await ctx.read(key))
        runs.append(key)
        if len(runs) == 1:
            for changed in (key, f"{key}other"):
                assert shared.leader().call("PUT", f"/state/{changed}", {"value": ["first", "rival", "task"]}).status < 300

    async with fleet_of(shared, work, strict_replay=True) as fleet:
        await fleet.client.kv_put(fleet.prefix, ["first"])
        state = await fleet.run("work", fleet.prefix, idempotent=True)
        assert (state.error, len(runs)) == (None, 2)
        assert (await fleet.client.kv_get(fleet.prefix)).value == ["first", "rival", "task"]


@pytest.mark.parametrize("run_ms", [0, 3000])
async def test_a_thread_that_outlives_its_attempt_does_not_update_the_key(shared, run_ms):
    has_begun, may_write = threading.Event(), threading.Event()

    def put(left):
        has_begun.set()
        may_write.wait(TIMEOUT_S)
        with Client(shared.servers) as client:
            client.kv_put(fleet.prefix, left)

    async def take(ctx, key):
        try:
            await ctx.step("put", put, await ctx.read(key) - 1)
        finally:
            threading.Timer(0.5, may_write.set).start()

    async with fleet_of(shared, take, strict_replay=True) as fleet:
        key = fleet.prefix
        await fleet.client.kv_put(key, 10)
        task = await fleet.client.submit(fleet.task("take", key, writes=[f"state/{key}"], protect_claims=True, run_ms=run_ms))
        assert await asyncio.to_thread(has_begun.wait, TIMEOUT_S)
        if not run_ms:
            await fleet.client.reschedule(task.id)
        assert (await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)).succeeded
        assert (await fleet.client.kv_get(key)).value == 9
