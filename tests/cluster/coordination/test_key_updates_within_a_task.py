"""Tests that branches, thread pools and `forget_steps` lose no update of a key, with no option set."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Client
from tests.cluster.coordination.test_key_updates import ONCE, add, value_of
from tests.support.fleet import fleet_of, sibling
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.cluster


def code_of(state):
    return state.error and state.error["code"]


async def crash_once(crashes):
    """Ends the first attempt, so that the rest of the function runs after a replay."""
    crashes.append(None)
    if len(crashes) == 1:
        raise ConnectionError


@pytest.mark.parametrize("shape", ["steps", "no steps", "one step each", "read in a step", "read in a helper"])
@pytest.mark.parametrize(("policy", "error", "balance"), [(None, "stale_read", 1), ("wait", None, 10)])
async def test_a_branch_cannot_erase_the_update_of_another(shared, shape, policy, error, balance):
    async def deposits(ctx, key):
        have_read = asyncio.Barrier(2)
        has_written = asyncio.Event()

        async def read():
            return await ctx.read(key)

        async def deposit(amount):
            reading = ctx.step("get", read, key=amount) if shape == "read in a step" else read()
            value = await (asyncio.create_task(reading) if shape == "read in a helper" else reading)
            await have_read.wait()
            if amount == 10:
                await has_written.wait()
            is_own_step = shape in ("steps", "read in a step")
            put = fleet.client.kv_put
            await (ctx.step("put", put, key, value + amount) if is_own_step else put(key, value + amount))
            has_written.set()

        await asyncio.gather(*(ctx.step("add", deposit, n) if shape == "one step each" else deposit(n) for n in (1, 10)))

    async with fleet_of(shared, deposits) as fleet:
        await fleet.client.kv_put(key := f"{fleet.prefix}é, 50%", 0)
        state = await fleet.run("deposits", key, conflict_policy=policy)
        assert (code_of(state), await value_of(fleet, key)) == (error, balance)
        assert error is None or "asyncio.Lock" in state.error["message"]


async def test_a_branch_cannot_erase_an_update_that_is_only_replayed(shared):
    crashes = []

    async def deposits(ctx, key):
        have_read = asyncio.Barrier(2)

        async def deposit(amount):
            value = await ctx.read(key)
            await have_read.wait()
            if amount == 10:
                await first
                await crash_once(crashes)
            await ctx.step("put", fleet.client.kv_put, key, value + amount)

        first = asyncio.create_task(deposit(1))
        await asyncio.gather(first, deposit(10))

    async with fleet_of(shared, deposits) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposits", fleet.prefix, retry={"backoff_ms": 1})
        assert (code_of(state), await value_of(fleet, fleet.prefix), len(crashes)) == ("stale_read", 1, 2)


@pytest.mark.parametrize("shape", ["lock", "lock in a step", "lock without steps", "transaction"])
async def test_branches_that_take_turns_all_count_also_in_a_replay(shared, shape):
    crashes = []

    async def deposits(ctx, key):
        turn = asyncio.Lock()

        async def deposit(amount):
            async def increment(txn):
                txn.put(key, await txn.get(key) + amount)

            async with contextlib.nullcontext() if shape == "transaction" else turn:
                value = await ctx.read(key) + amount
                if shape == "transaction":
                    await ctx.step("put", fleet.client.transaction, increment, key=amount)
                elif shape == "lock":
                    await ctx.step("put", fleet.client.kv_put, key, value, key=amount)
                else:
                    await fleet.client.kv_put(key, value)

        await asyncio.gather(*(ctx.step("add", deposit, n) if shape == "lock in a step" else deposit(n) for n in (1, 10, 100)))
        await crash_once(crashes)
        await ctx.step("last", fleet.client.kv_put, key, await ctx.read(key) + 1000)

    async with fleet_of(shared, deposits) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposits", fleet.prefix, retry={"backoff_ms": 1})
        assert (state.error, await value_of(fleet, fleet.prefix)) == (None, 1111)


@pytest.mark.parametrize("pool", ["default", "own", "in a plain step"])
async def test_a_stale_write_from_a_thread_pool_runs_again_from_the_read(shared, pool):
    def put(key, value):
        if value == 1:
            add(shared, key, 100)
        with Client(shared.servers) as client:
            client.kv_put(key, value)

    def put_in_pool(key, value):
        with ThreadPoolExecutor(1) as threads:
            threads.submit(put, key, value).result()

    async def put_in_executor(key, value):
        with ThreadPoolExecutor(1) as threads:
            await asyncio.get_running_loop().run_in_executor(threads if pool == "own" else None, put, key, value)

    async def deposit(ctx, key):
        await ctx.step("put", put_in_pool if pool == "in a plain step" else put_in_executor, key, await ctx.read(key) + 1)

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, retry=ONCE)
        assert (state.error, await value_of(fleet, fleet.prefix)) == (None, 101)


@pytest.mark.parametrize("is_new_attempt", [True, False])
@pytest.mark.parametrize(
    ("shape", "error", "balance"),
    [
        ("undisturbed", None, 1),
        ("changed", "stale_read", 100),
        ("changed after an update", "stale_read", 101),
        ("changed by a child", "stale_read", 100),
        ("written by a child", "stale_read", 100),
        ("forgotten twice", "stale_read", 100),
        ("read again", None, 101),
    ],
)
async def test_a_value_in_the_checkpoint_of_forget_steps_erases_no_update(shared, is_new_attempt, shape, error, balance):
    crashes = []

    async def put(ctx, data):
        await fleet.client.kv_put(*data)

    async def deposit(ctx, key):
        if (value := ctx.checkpoint) is None:
            value = await ctx.read(key)
            if shape == "changed after an update":
                await ctx.step("first", fleet.client.kv_put, key, value := value + 1)
            if shape == "changed by a child":
                await ctx.call(sibling(ctx, "put", [key, 100]))
            await ctx.save_checkpoint(value, forget_steps=True)
            if shape == "forgotten twice":
                await ctx.save_checkpoint(value, forget_steps=True)
            if shape not in ("undisturbed", "changed by a child"):
                add(shared, key, 100)
            if is_new_attempt:
                await crash_once(crashes)
        if shape == "read again":
            value = await ctx.read(key)
        if shape == "written by a child":
            await ctx.call(sibling(ctx, "put", [key, value + 1]))
        else:
            await ctx.step("put", fleet.client.kv_put, key, value + 1)

    async with fleet_of(shared, deposit, put) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, retry={"backoff_ms": 1})
        assert (code_of(state), await value_of(fleet, fleet.prefix)) == (error, balance)


async def test_a_write_after_forget_steps_that_a_retry_repeats_is_applied_once(shared):
    attempts = []

    async def put(key, value):
        await fleet.client.kv_put(key, value)
        if len(attempts) == 2:
            add(shared, key, 100)
            raise ConnectionError("the reply was lost")

    async def deposit(ctx, key):
        if ctx.checkpoint is None:
            await ctx.save_checkpoint(await ctx.read(key), forget_steps=True)
        await crash_once(attempts)
        await ctx.step("put", put, key, ctx.checkpoint + 1)

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, retry={"backoff_ms": 1, "max_attempts": 5})
        assert (state.error, await value_of(fleet, fleet.prefix)) == (None, 101)


@pytest.mark.parametrize("is_replayed", [True, False])
@pytest.mark.parametrize("shape", ["step reads first", "step reads last", "helper reads again"])
async def test_code_without_parallel_branches_is_never_overtaken(shared, shape, is_replayed):
    crashes = []

    async def deposit(ctx, key):
        async def read():
            return await ctx.read(key)

        async def increment(value):
            await fleet.client.kv_put(key, value := (await read() if shape == "step reads first" else value) + 1)
            return await read() if shape == "step reads last" else value

        value = await ctx.step("increment", increment, await read())
        if is_replayed:
            await crash_once(crashes)
        if shape == "helper reads again":
            [value] = await asyncio.gather(read())
        await ctx.step("put", fleet.client.kv_put, key, value + 1)

    async with fleet_of(shared, deposit) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        state = await fleet.run("deposit", fleet.prefix, retry={"backoff_ms": 1})
        assert (state.error, await value_of(fleet, fleet.prefix)) == (None, 2)


async def test_workers_of_a_pool_cannot_erase_each_others_updates(shared):
    have_read = threading.Barrier(2, timeout=TIMEOUT_S)

    def deposits(ctx, key):
        def deposit(amount):
            value = ctx.read(key).value
            have_read.wait()
            with Client(shared.servers) as client:
                client.kv_put(key, value + amount)

        with ThreadPoolExecutor(2) as threads:
            list(threads.map(deposit, [1, 1]))

    async with fleet_of(shared, deposits) as fleet:
        await fleet.client.kv_put(fleet.prefix, 0)
        assert code_of(await fleet.run("deposits", fleet.prefix)) == "stale_read"


async def test_blocking_on_a_pool_that_writes_fails_instead_of_freezing_the_agent(shared):
    async def deposit(ctx, key):
        with Client(shared.servers) as client, ThreadPoolExecutor(1) as threads:
            threads.submit(client.kv_put, key, await ctx.read(key)).result()

    async with fleet_of(shared, deposit) as fleet:
        assert code_of(await fleet.run("deposit", fleet.prefix, retry=ONCE)) == "blocking_write"
