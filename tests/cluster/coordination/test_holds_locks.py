"""Tests that a task keeps a lock while it is suspended inside the lock's block, using the SDK on three real nodes."""

import asyncio
import contextlib
from typing import Any

import pytest

from taskquorum import Context, TaskState
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of, sibling
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster


def warning_codes(*states: TaskState) -> list[str]:
    return [warning["code"] for state in states for warning in state.warnings]


async def plus_one(ctx: Context, number: int) -> int:
    await asyncio.sleep(0.05)
    return number + 1


@pytest.mark.parametrize("slots", [1, 2, 8])
@pytest.mark.parametrize("is_plain", [False, True])
@pytest.mark.slow_cases
async def test_no_update_is_lost_however_few_slots_there_are(shared: Cluster, slots: int, is_plain: bool) -> None:
    store = {"count": 0}

    async def add(ctx, data):
        async with ctx.lock(fleet.prefix):
            number = await ctx.step("read", store.get, "count")
            await ctx.step("write", store.update, {"count": await ctx.call(sibling(ctx, "plus_one", number))})

    def add_plainly(ctx, data):
        with ctx.lock(fleet.prefix):
            number = ctx.step("read", store.get, "count")
            ctx.step("write", store.update, {"count": ctx.call(sibling(ctx, "plus_one", number))})

    async with fleet_of(shared, add, add_plainly, plus_one, slots=slots, strict_replay=True) as fleet:
        states = await asyncio.gather(*(fleet.run("add_plainly" if is_plain else "add") for _ in range(5)))
        assert (await fleet.client.show_lock(fleet.prefix))["holders"] == []
    assert all(state.succeeded for state in states) and store == {"count": 5}
    assert warning_codes(*states) == []


@pytest.mark.parametrize("slots", [1, 8])
async def test_replaying_an_earlier_block_does_not_release_the_lock(shared: Cluster, slots: int) -> None:
    store = {"count": 0}

    async def add(ctx, data):
        for _ in range(3):
            async with ctx.lock(fleet.prefix):
                number = await ctx.step("read", store.get, "count")
                await ctx.sleep(0.1)
                await ctx.step("write", store.update, {"count": number + 1})

    async with fleet_of(shared, add, slots=slots, strict_replay=True) as fleet:
        states = await asyncio.gather(*(fleet.run("add") for _ in range(3)))
    assert all(state.succeeded for state in states) and store == {"count": 9}
    assert warning_codes(*states) == []


async def test_each_attempt_has_a_newer_token_and_the_lock_is_free_after_the_block(shared: Cluster) -> None:
    tokens, left, may_end = [], asyncio.Event(), asyncio.Event()

    async def work(ctx, data):
        async with ctx.lock(fleet.prefix) as lock:
            tokens.append(lock.token)
            await ctx.ask("Go on?")
        left.set()
        await may_end.wait()

    async with fleet_of(shared, work) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        await fleet.reaches(task.id, "input_required")
        [holder] = (await fleet.client.show_lock(fleet.prefix))["holders"]
        assert (holder["task_id"], holder["suspended"]) == (task.id, True)
        await fleet.client.give_input(task.id, True)
        await asyncio.wait_for(left.wait(), 30)
        assert (await fleet.client.acquire_lock(fleet.prefix, "next", wait_ms=30_000))["token"] > tokens[1] > tokens[0]
        may_end.set()
        assert (await fleet.client.wait(task.id, timeout_s=30)).succeeded


async def test_a_held_lock_adds_no_branch_that_would_prevent_suspension(shared: Cluster) -> None:
    async def work(ctx, data):
        async with ctx.lock(fleet.prefix):
            return len(ctx._state.branches.live)

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work")).result == 1


async def test_children_take_the_lock_of_their_parent_one_after_the_other(shared: Cluster) -> None:
    store = {"count": 0}

    async def add(ctx, depth):
        async with ctx.lock(fleet.prefix):
            if depth:
                await ctx.gather(sibling(ctx, "add", depth - 1) for _ in range(2))
            number = await ctx.step("read", store.get, "count")
            await ctx.sleep(0.1)
            await ctx.step("write", store.update, {"count": number + 1})

    async with fleet_of(shared, add, slots=8) as fleet:
        states = await asyncio.gather(fleet.run("add", 2), fleet.run("add", 1))
    assert all(state.succeeded for state in states) and store == {"count": 10}
    assert warning_codes(*states) == []


@pytest.mark.parametrize("is_nested", [False, True])
async def test_one_of_two_tasks_that_need_each_others_kept_locks_fails(shared: Cluster, is_nested: bool) -> None:
    """Each task needs the other task's lock, either in a nested block after the wait or while it replays an earlier block."""
    both_inside, both_passed = asyncio.Barrier(2), asyncio.Barrier(2)

    async def work(ctx, names):
        own, other = (fleet.prefix + name for name in names)
        if not is_nested:
            async with ctx.lock(other):
                await ctx.step("before", int)
            await ctx.step("pass", both_passed.wait)
        async with ctx.lock(own):
            await ctx.step("meet", both_inside.wait)
            await ctx.ask("Go on?")
            if is_nested:
                async with ctx.lock(other):
                    await ctx.step("inner", int)
            await ctx.step("after", int)

    async with fleet_of(shared, work) as fleet:
        tasks = await fleet.client.submit_many([fleet.task("work", names, retry={"max_attempts": 1}) for names in ("ab", "ba")])
        for task in tasks:
            await fleet.reaches(task.id, "input_required")
        for task in tasks:
            await fleet.client.give_input(task.id, True)
        states = [await fleet.client.wait(task.id, timeout_s=60) for task in tasks]
    assert {state.error and state.error["code"] for state in states} == {None, "lock_interrupted"}


async def test_a_waiter_that_cannot_be_run_again_gets_the_lock_instead_of_blocking_the_only_slot(shared: Cluster) -> None:
    runs = []

    async def keeper(ctx, data):
        async with ctx.lock(fleet.prefix):
            await ctx.ask("Go on?")

    async def once(ctx, data):
        runs.append(ctx.attempt)
        async with ctx.lock(fleet.prefix):
            return "inside"

    async with fleet_of(shared, keeper, once, slots=1) as fleet:
        first = await fleet.client.submit(fleet.task("keeper"))
        await fleet.reaches(first.id, "input_required")
        second = await fleet.client.submit(fleet.task("once"))
        await fleet.reaches(second.id, "running")
        await fleet.client.give_input(first.id, True)
        states = [await fleet.client.wait(task.id, timeout_s=60) for task in (first, second)]
    assert all(state.succeeded for state in states) and runs == [1]
    assert "hold_released" in warning_codes(states[0])


@pytest.mark.parametrize(("is_strict", "options"), [(False, {}), (False, {"hold_while_waiting": False}), (None, {})])
async def test_a_failure_inside_the_block_does_not_interrupt_the_lock(
    shared: Cluster, is_strict: bool | None, options: dict[str, Any]
) -> None:
    async def work(ctx, data):
        async with ctx.lock(fleet.prefix):
            await ctx.step("read", int)
            if ctx.attempt == 1:
                raise OSError("once")
            await ctx.step("write", int)

    async with fleet_of(shared, work, strict_replay=is_strict) as fleet:
        state = await fleet.run("work", **options)
    assert state.succeeded and warning_codes(state) == []


async def test_strict_replay_releases_the_lock_after_an_error_that_is_handled(shared: Cluster) -> None:
    handled, may_end = asyncio.Event(), asyncio.Event()

    async def work(ctx, data):
        try:
            async with ctx.lock(fleet.prefix):
                raise OSError("handled")
        except OSError:
            handled.set()
        await may_end.wait()

    async with fleet_of(shared, work, strict_replay=True) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        await asyncio.wait_for(handled.wait(), 30)
        assert (await fleet.client.acquire_lock(fleet.prefix, "next", wait_ms=30_000))["token"]
        may_end.set()
        assert (await fleet.client.wait(task.id, timeout_s=30)).succeeded


async def test_strict_replay_fails_a_task_whose_lock_was_taken_during_a_wait(shared: Cluster) -> None:
    async def work(ctx, data):
        async with ctx.lock(fleet.prefix):
            await ctx.step("read", int)
            await ctx.ask("Go on?")
            await ctx.step("write", int)

    async with fleet_of(shared, work, strict_replay=True) as fleet:
        task = await fleet.client.submit(fleet.task("work"))
        await fleet.reaches(task.id, "input_required")
        [holder] = (await fleet.client.show_lock(fleet.prefix))["holders"]
        await fleet.client.release_lock(fleet.prefix, holder["token"])
        await fleet.client.give_input(task.id, True)
        state = await fleet.client.wait(task.id, timeout_s=30)
        steps = await fleet.client.steps(task.id)
    assert state.error["code"] == "lock_interrupted" and fleet.prefix in state.error["message"]
    assert "write" not in [step["name"] for step in steps]


@pytest.mark.parametrize("block", ["timeout", "client lock"])
async def test_waiters_make_way_in_their_order_unless_that_would_interrupt_a_block(shared: Cluster, block: str) -> None:
    runs, order = [], []

    async def deploy(ctx, name):
        runs.append(name)
        outer = asyncio.timeout(600) if block == "timeout" else fleet.client.lock(fleet.prefix + name, owner="me")
        async with outer if name == "enclosed" else contextlib.nullcontext(), ctx.lock(fleet.prefix):
            if name == "holder":
                await ctx.ask("Deploy?")
            order.append(name)

    async def queue_length():
        return len((await fleet.client.show_lock(fleet.prefix))["queue"])

    async with fleet_of(shared, deploy, plus_one, slots=3, strict_replay=True) as fleet:
        tasks = [await fleet.client.submit(fleet.task("deploy", "holder"))]
        await fleet.reaches(tasks[0].id, "input_required")
        for position, name in enumerate(("first", "enclosed", "last"), 1):
            tasks.append(await fleet.client.submit(fleet.task("deploy", name, priority=position)))
            await eventually(queue_length, position)
        assert (await fleet.run("plus_one", 1)).result == 2
        await fleet.client.give_input(tasks[0].id, True)
        states = [await fleet.client.wait(task.id, timeout_s=30) for task in tasks]
    assert order == ["holder", "first", "enclosed", "last"]
    assert runs.count("enclosed") == 1 and warning_codes(*states) == []
