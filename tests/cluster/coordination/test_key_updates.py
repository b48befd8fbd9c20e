"""Tests that a task's write to a key loses and repeats no update, with no option set."""

import asyncio
import contextlib
import threading

import pytest

from taskquorum import Client, LeaseLost, Retry
from tests.support.fleet import fleet_of, sibling
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.cluster
ONCE = {"max_attempts": 1}


def add(cluster, key, amount):
    """Adds to a key as a client outside any task."""
    node = cluster.leader()
    value = node.call("GET", f"/state/{key}").body["value"]
    assert node.call("PUT", f"/state/{key}", {"value": value + amount}).status < 300


async def value_of(fleet, key):
    return (await fleet.client.kv_get(key)).value


@pytest.mark.parametrize(
    "shape", ["step", "no step", "swallowed in the step", "swallowed outside", "plain", "forgotten", "delete"]
)
async def test_a_stale_write_runs_again_from_the_read_without_using_an_attempt(shared, shape):
    runs = []
    prepared = []

    def interfere(key):
        runs.append(key)
        if len(runs) == 1:
            add(shared, key, 100)

    async def put(key, value):
        interfere(key)
        with contextlib.suppress(BaseException) if shape == "swallowed in the step" else contextlib.nullcontext():
            if shape == "delete" and value < 100:
                await fleet.client.kv_delete(key)
            else:
                await fleet.client.kv_put(key, value)

    async def deposit(ctx, key):
        if ctx.checkpoint is None:
            await ctx.step("prepare", prepared.append, key)
        value = await ctx.read(key)
        if shape == "forgotten":
            await ctx.save_checkpoint("prepared", forget_steps=True)
        with contextlib.suppress(BaseException) if shape == "swallowed outside" else contextlib.nullcontext():
            await (put(key, value + 1) if shape == "no step" else ctx.step("put", put, key, value + 1))

    def deposit_plainly(ctx, key):
        def put_plainly(value):
            interfere(key)
            with Client(shared.servers) as client:
                client.kv_put(key, value)

        ctx.step("prepare", prepared.append, key)
        ctx.step("put", put_plainly, ctx.read(key).value + 1)

    async with fleet_of(shared, deposit, deposit_plainly) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit_plainly" if shape == "plain" else "deposit", fleet.prefix, retry=ONCE)
        assert (state.error, await value_of(fleet, fleet.prefix), len(runs), len(prepared)) == (None, 101, 2, 1)


async def test_tasks_without_claims_lose_no_update(shared):
    async def deposit(ctx, key):
        await ctx.step("put", fleet.client.kv_put, key, await ctx.read(key) + 1)

    async with fleet_of(shared, deposit, slots=4) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        states = await asyncio.gather(*(fleet.run("deposit", fleet.prefix, retry=ONCE) for _ in range(8)))
        assert ([state.error for state in states], await value_of(fleet, fleet.prefix)) == ([None] * 8, 8)


@pytest.mark.parametrize(
    ("policy", "error", "balance"), [("wait", None, 1), ("reject", "stale_read", 100), ("priority", None, 101)]
)
async def test_the_policy_decides_about_a_stale_write(shared, policy, error, balance):
    async def deposit(ctx, key):
        value = await ctx.read(key)
        if value == 0:
            add(shared, key, 100)
        await ctx.step("put", fleet.client.kv_put, key, value + 1)

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, conflict_policy=policy)
        assert (state.error and state.error["code"], await value_of(fleet, fleet.prefix)) == (error, balance)


async def test_a_refused_step_still_counts_its_cost(shared):
    async def edit(ctx, key):
        async def think_and_put(value):
            ctx.add_cost(tokens=10)
            add(shared, key, 100)
            await fleet.client.kv_put(key, value)

        await ctx.step("edit", think_and_put, await ctx.read(key) + 1)

    async with fleet_of(shared, edit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("edit", fleet.prefix, max_cost={"tokens": 25})
        assert (state.error["code"], await value_of(fleet, fleet.prefix)) == ("budget_exhausted", 300)


@pytest.mark.parametrize(("when", "error", "sold"), [("before", None, 12), ("after", "stale_read", 10)])
async def test_a_change_of_another_key_never_repeats_an_update(shared, when, error, sold):
    async def sell(ctx, key):
        price = await ctx.read(f"{key}price")
        if (when, price) == ("before", 10):
            add(shared, f"{key}price", 2)
        await ctx.step("put", fleet.client.kv_put, key, await ctx.read(key) + price)
        if (when, price) == ("after", 10):
            add(shared, f"{key}price", 2)

    async with fleet_of(shared, sell) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        await fleet.client.kv_put(f"{fleet.prefix}price", 10)
        state = await fleet.run("sell", fleet.prefix)
        assert (state.error and state.error["code"], await value_of(fleet, fleet.prefix)) == (error, sold)


@pytest.mark.parametrize(
    ("second", "error", "balance"),
    [
        ("undisturbed", None, 2),
        ("blind", "stale_read", 101),
        ("read", None, 102),
        ("transaction", None, 102),
        ("idempotent", None, 103),
    ],
)
async def test_a_second_write_is_compared_with_the_first(shared, second, error, balance):
    async def increment(txn):
        txn.put(fleet.prefix, await txn.get(fleet.prefix) + 1)

    async def deposit(ctx, key):
        value = await ctx.read(key)
        await ctx.step("first", fleet.client.kv_put, key, value + 1)
        if second != "undisturbed" and value == 0:
            add(shared, key, 100)
        if second == "transaction":
            await ctx.step("second", fleet.client.transaction, increment)
        else:
            await ctx.step("second", fleet.client.kv_put, key, await ctx.read(key) + 1 if second == "read" else value + 2)

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, idempotent=second == "idempotent")
        assert (state.error and state.error["code"], await value_of(fleet, fleet.prefix)) == (error, balance)


@pytest.mark.parametrize("in_step", [True, False])
async def test_a_write_that_a_retry_repeats_is_applied_once(shared, in_step):
    async def put(key, value):
        await fleet.client.kv_put(key, value)
        if await value_of(fleet, key) == 1:
            add(shared, key, 100)
            raise ConnectionError("the reply was lost")

    async def deposit(ctx, key):
        value = await ctx.read(key) + 1
        await (ctx.step("put", put, key, value) if in_step else put(key, value))

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, retry={"backoff_ms": 1})
        assert (state.error, state.warnings, await value_of(fleet, fleet.prefix)) == (None, [], 101)


async def test_a_write_of_an_ended_attempt_is_refused(shared):
    has_ended = threading.Event()
    writes = []

    async def write_late(key):
        await asyncio.to_thread(has_ended.wait, TIMEOUT_S)
        await fleet.client.kv_put(key, "late")

    async def work(ctx, key):
        await fleet.client.kv_put(key, "in time")
        writes.append(asyncio.run_coroutine_threadsafe(write_late(key), asyncio.get_running_loop()))

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work", fleet.prefix)).succeeded
        has_ended.set()
        with pytest.raises(LeaseLost, match="has ended"):
            await asyncio.wrap_future(writes[0])
        assert await value_of(fleet, fleet.prefix) == "in time"


@pytest.mark.parametrize(
    ("then", "error", "left"), [("return", None, 0), ("sleep", None, 0), ("read and write", None, 10), ("write", "stale_read", 0)]
)
@pytest.mark.parametrize("depth", [0, 1])
async def test_a_descendants_write_does_not_run_its_ancestor_again(shared, depth, then, error, left):
    taken = []

    async def take(ctx, data):
        key, depth = data
        if depth:
            return await ctx.call(sibling(ctx, "take", [key, depth - 1]))
        await ctx.step("put", fleet.client.kv_put, key, await ctx.read(key) - 1)
        return taken.append(key)

    async def order(ctx, key):
        stock = await ctx.read(key)
        if stock == 0:
            return "sold out"
        await ctx.call(sibling(ctx, "take", [key, depth]))
        if then == "sleep":
            await ctx.sleep(1.05)
        elif then != "return":
            await ctx.step("refill", fleet.client.kv_put, key, (stock if then == "write" else await ctx.read(key)) + 10)
        return "ordered"

    async with fleet_of(shared, order, take) as fleet:
        await fleet.client.kv_put(fleet.prefix, 1)
        state = await fleet.run("order", fleet.prefix, idempotent=True)
        assert (state.error and state.error["code"], await value_of(fleet, fleet.prefix), len(taken)) == (error, left, 1)
        assert state.result == (None if error else "ordered")


async def test_the_write_of_an_expanded_child_does_not_run_its_parent_again(shared):
    has_written = asyncio.Event()

    async def take(ctx, data):
        await fleet.client.kv_put(*data)
        has_written.set()

    async def order(ctx, key):
        await ctx.expand([sibling(ctx, "take", [key, await ctx.read(key) - 1])])
        await has_written.wait()

    async with fleet_of(shared, order, take, slots=2) as fleet:
        await fleet.client.kv_put(fleet.prefix, 10)
        state = await fleet.run("order", fleet.prefix, retry=ONCE)
        assert (state.error, await value_of(fleet, fleet.prefix)) == (None, 9)


@pytest.mark.parametrize("changes", [1, 3])
async def test_a_childs_write_rests_on_its_parents_read(shared, changes):
    runs = []

    async def put(ctx, data):
        runs.append(data)
        if len(runs) <= changes:
            add(shared, data[0], 100)
        await fleet.client.kv_put(*data)

    async def deposit(ctx, key):
        await ctx.call(sibling(ctx, "put", [key, await ctx.read(key) + 1]))

    async with fleet_of(shared, deposit, put) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, retry=ONCE)
        assert (state.error, await value_of(fleet, fleet.prefix)) == (None, 100 * changes + 1)


@pytest.mark.parametrize(("shape", "error"), [("retried", None), ("second child", "stale_read"), ("expanded", "stale_read")])
async def test_a_childs_write_keeps_a_change_after_its_parents_read_is_no_longer_checked(shared, shape, error):
    async def put(ctx, key):
        if shape == "expanded":
            await fleet.reaches(parents[0], "waiting")
        if shape == "expanded" or (shape == "second child" and await value_of(fleet, key) == 1):
            add(shared, key, 101 - await value_of(fleet, key))
        await fleet.client.kv_put(key, 1)
        if shape == "retried" and await value_of(fleet, key) == 1:
            add(shared, key, 100)
            raise ConnectionError("the reply was lost")

    async def deposit(ctx, key):
        parents.append(ctx.task_id)
        await ctx.read(key)
        child = sibling(ctx, "put", key, retry={"backoff_ms": 1})
        await (ctx.expand([child]) if shape == "expanded" else ctx.call(child))
        if shape == "second child":
            await ctx.call(child)

    parents = []
    async with fleet_of(shared, deposit, put) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix)
        assert (state.succeeded, await value_of(fleet, fleet.prefix)) == (error is None, 101)
        assert error is None or error in str(state.raw)


async def test_a_parent_that_accepts_stale_data_calls_its_child_once(shared):
    calls = []

    async def child(ctx, data):
        calls.append(data)
        add(shared, fleet.prefix, 100)

    async def parent(ctx, key):
        value = await ctx.read(key)
        await ctx.call(sibling(ctx, "child", value))
        return value

    async with fleet_of(shared, parent, child) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("parent", fleet.prefix, conflict_policy="wait")
    assert (state.result, calls) == (0, [0])


@pytest.mark.parametrize(
    ("shape", "error", "balance"),
    [("same value", "stale_read", 101), ("transaction", "stale_read", 1), ("checkpoint", "stale_read", 100), ("tries", None, 1)],
)
async def test_no_shape_of_update_is_dropped_or_repeated(shared, shape, error, balance):
    tries = []

    async def increment(txn):
        txn.put(fleet.prefix, await txn.get(fleet.prefix) + 1)

    async def deposit(ctx, key):
        async def read_and_put():
            await fleet.client.kv_put(key, await ctx.read(key) + 1)
            tries.append(key)
            if len(tries) == 1:
                raise ConnectionError

        if shape == "same value":
            await ctx.step("first", fleet.client.kv_put, key, await ctx.read(key) + 1)
            add(shared, key, 100)
            await ctx.step("second", fleet.client.kv_put, key, 1)
        elif shape == "transaction":
            await ctx.read(f"{key}settings")
            await ctx.step("add", fleet.client.transaction, increment)
            assert shared.leader().call("PUT", f"/state/{key}settings", {"value": 1}).status < 300
        elif shape == "checkpoint":
            if (value := ctx.checkpoint) is None:
                await ctx.save_checkpoint(value := await ctx.read(key) + 1, forget_steps=True)
                add(shared, key, 100)
            await ctx.step("put", fleet.client.kv_put, key, value)
        else:
            await ctx.step("put", read_and_put, retry=Retry(attempts=2, backoff_s=0.001))

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix)
        assert (state.error and state.error["code"], await value_of(fleet, fleet.prefix)) == (error, balance)


async def test_a_blocking_write_fails_instead_of_freezing_the_agent(shared):
    async def deposit(ctx, key):
        with Client(shared.servers) as client:
            client.kv_put(key, await ctx.read(key))

    async with fleet_of(shared, deposit) as fleet:
        assert (await fleet.run("deposit", fleet.prefix)).error["code"] == "blocking_write"
