"""Tests `ctx.read` in tasks that are replayed after the key has changed."""

import contextlib
import time

import pytest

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
        (False, None, "12", 1),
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


@pytest.mark.parametrize("guard", ["claim", "lock"])
@pytest.mark.parametrize("later_read", [None, "stock", "price"])
async def test_a_guarded_update_happens_once_and_later_reads_are_checked(shared, guard, later_read):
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
