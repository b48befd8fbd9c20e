"""Tests that a suspended task keeps its resource claims and concurrency keys, using the SDK on three real nodes."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from taskquorum import Context, Dag, TaskState
from tests.support.cluster import Cluster
from tests.support.fleet import Fleet, fleet_of, sibling

pytestmark = pytest.mark.cluster

HOLDS = pytest.mark.parametrize("kind", ["claim", "key"])


def terms(kind: str, name: str) -> dict[str, Any]:
    """Returns the task options that make a task mutually exclusive with other tasks that use the same name."""
    return {"writes": [name]} if kind == "claim" else {"concurrency": {"key": name, "max": 1}}


def warning_codes(*states: TaskState) -> list[str]:
    return [warning["code"] for state in states for warning in state.warnings]


async def ask(ctx: Context, data: Any) -> Any:
    return await ctx.ask("Go on?")


async def echo(ctx: Context, data: Any) -> Any:
    return data


async def explanation_naming(fleet: Fleet, task_id: str, holder_id: str) -> Any:
    async with asyncio.timeout(30):
        while holder_id not in (explained := await fleet.client.explain(task_id))["why"]:
            await asyncio.sleep(0.05)
    return explained


@HOLDS
@pytest.mark.parametrize("wait", ["sleep", "child", "question"])
async def test_no_update_is_lost_across_a_wait(shared: Cluster, kind: str, wait: str) -> None:
    store = {"count": 0}

    async def add_one(ctx, data):
        number = await ctx.step("read", store.get, "count")
        if wait == "sleep":
            await ctx.sleep(0.3)
        elif wait == "child":
            await ctx.call(sibling(ctx, "echo"))
        else:
            await ctx.ask("Go on?")
        await ctx.step("write", store.update, {"count": number + 1})

    async def finish(task_id):
        if wait == "question":
            await fleet.reaches(task_id, "input_required")
            await fleet.client.give_input(task_id, True)
        return await fleet.client.wait(task_id, timeout_s=60)

    async with fleet_of(shared, add_one, echo) as fleet:
        tasks = await fleet.client.submit_many([fleet.task("add_one", **terms(kind, fleet.prefix)) for _ in range(5)])
        states = await asyncio.gather(*(finish(task.id) for task in tasks))
    assert all(state.succeeded for state in states) and store == {"count": 5}
    assert warning_codes(*states) == []


@HOLDS
async def test_explain_names_the_suspended_holder(shared: Cluster, kind: str) -> None:
    async with fleet_of(shared, ask, echo) as fleet:
        holder = await fleet.client.submit(fleet.task("ask", **terms(kind, fleet.prefix)))
        await fleet.reaches(holder.id, "input_required")
        waiter = await fleet.client.submit(fleet.task("echo", **terms(kind, fleet.prefix)))
        explained = await explanation_naming(fleet, waiter.id, holder.id)
        assert "suspended" in explained["why"] and explained["held_back"][0]["task_id"] == holder.id
        await fleet.client.cancel(holder.id, kill=True)
        assert (await fleet.client.wait(waiter.id, timeout_s=30)).succeeded


async def test_conflict_policies_treat_a_suspended_holder_like_a_running_one(shared: Cluster) -> None:
    async with fleet_of(shared, ask, echo) as fleet:
        holder = await fleet.client.submit(fleet.task("ask", writes=[fleet.prefix]))
        await fleet.reaches(holder.id, "input_required")
        rejected = await fleet.run("echo", writes=[fleet.prefix], conflict_policy="reject")
        newest = await fleet.run("echo", writes=[fleet.prefix], conflict_policy={"prefer": "newest", "loser": "cancel"})
        assert rejected.error["code"] == "conflict" and newest.succeeded
        assert (await fleet.client.get(holder.id)).status == "cancelled"


@HOLDS
async def test_a_task_of_a_graph_can_opt_out(shared: Cluster, kind: str) -> None:
    async with fleet_of(shared, ask, echo) as fleet:
        loose = fleet.task("ask", name="loose", hold_while_waiting=False, **terms(kind, fleet.prefix))
        graph = await fleet.client.submit(Dag([loose]))
        waiting = await fleet.reaches(graph.tasks["loose"], "input_required")
        assert waiting.raw["hold_while_waiting"] is False
        assert (await fleet.run("echo", **terms(kind, fleet.prefix))).succeeded
        await fleet.client.cancel(graph.id, kill=True)


@HOLDS
async def test_descendants_take_turns_using_their_parents_hold(shared: Cluster, kind: str) -> None:
    store = {"count": 0}

    async def add(ctx, depth):
        if depth:
            await ctx.gather(sibling(ctx, "add", depth - 1, **terms(kind, fleet.prefix)) for _ in range(2))
        number = await ctx.step("read", store.get, "count")
        await ctx.sleep(0.1)
        await ctx.step("write", store.update, {"count": number + 1})

    async with fleet_of(shared, add) as fleet:
        states = await asyncio.gather(*(fleet.run("add", 2, **terms(kind, fleet.prefix)) for _ in range(2)))
    assert all(state.succeeded for state in states) and store == {"count": 14}
    assert warning_codes(*states) == []


@pytest.mark.parametrize("kinds", [("claim", "claim"), ("key", "key"), ("claim", "key")])
async def test_parents_whose_children_need_each_others_holds_finish_without_a_stale_claim(
    shared: Cluster, kinds: tuple[str, str]
) -> None:
    both_run = asyncio.Barrier(2)

    async def parent(ctx, other):
        await ctx.step("meet", both_run.wait)
        return await ctx.call(sibling(ctx, "echo", "done", **other))

    async with fleet_of(shared, parent, echo) as fleet:
        left, right = terms(kinds[0], fleet.prefix + "left"), terms(kinds[1], fleet.prefix + "right")
        states = await asyncio.gather(fleet.run("parent", right, **left), fleet.run("parent", left, **right))
    other, warned = sorted(states, key=lambda state: bool(state.warnings))
    assert (other.result, other.warnings, warning_codes(warned)) == ("done", [], ["hold_released"])
    assert warned.error["code"] == "claim_lost"


async def test_tasks_with_a_key_and_a_full_quota_stay_mutually_exclusive(shared: Cluster) -> None:
    inside = Counter()

    async def nap(ctx, data):
        await ctx.step("enter", inside.update, now=1)
        await ctx.sleep(0.2)
        seen = await ctx.step("look", inside.get, "now")
        await ctx.step("leave", inside.subtract, now=1)
        return seen

    async with fleet_of(shared, nap) as fleet:
        assert shared.leader().call("PUT", f"/quotas/{fleet.prefix}", {"concurrency": 1}).status in (200, 201)
        states = await asyncio.gather(*(fleet.run("nap", quotas=[fleet.prefix], **terms("key", fleet.prefix)) for _ in range(3)))
    assert [state.result for state in states] == [1, 1, 1] and warning_codes(*states) == []


async def test_steps_on_the_quota_of_their_own_task_do_not_wait_for_a_queued_task(shared: Cluster) -> None:
    async def work(ctx, data):
        return [await ctx.step("call", int, number, quota=fleet.prefix) for number in range(3)]

    async with fleet_of(shared, work, slots=1) as fleet:
        assert shared.leader().call("PUT", f"/quotas/{fleet.prefix}", {"concurrency": 1}).status in (200, 201)
        states = await asyncio.gather(*(fleet.run("work", quotas=[fleet.prefix]) for _ in range(3)))
    assert [state.result for state in states] == [[0, 1, 2]] * 3


async def test_holds_outlast_a_killed_leader(cluster: Cluster) -> None:
    order = []

    async def sleeper(ctx, data):
        async with ctx.lock("door"):
            async with ctx.timeout(3600):
                await ctx.ask("Go on?")
            await ctx.step("note", order.append, "holder")

    async def rival(ctx, data):
        if data == "lock":
            async with ctx.lock("door"):
                order.append(data)
        else:
            order.append(data)

    async with fleet_of(cluster, sleeper, rival, echo) as fleet:
        holder = await fleet.client.submit(fleet.task("sleeper", **terms("claim", "doc"), **terms("key", "k")))
        await fleet.reaches(holder.id, "input_required")
        killed = await asyncio.to_thread(cluster.leader)
        killed.kill()
        await asyncio.to_thread(cluster.restart, killed)
        rivals = [fleet.task("rival", "claim", **terms("claim", "doc")), fleet.task("rival", "key", **terms("key", "k"))]
        waiting = await fleet.client.submit_many([*rivals, fleet.task("rival", "lock")])
        for task in waiting:
            assert "suspended" in (await explanation_naming(fleet, task.id, holder.id))["why"]
        await fleet.client.give_input(holder.id, True)
        states = [await fleet.client.wait(task.id, timeout_s=60) for task in (holder, *waiting)]
    assert all(state.succeeded for state in states) and warning_codes(*states) == []
    assert order[0] == "holder" and sorted(order[1:]) == ["claim", "key", "lock"]
