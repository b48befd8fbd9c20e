"""Tests a long `ctx.gather` beside tenants' limits, retention and a new leader."""

import asyncio

import pytest

from taskquorum import NotFoundError
from tests.cluster.steps.test_long_gather import COUNT, Items, finished, items_of, until
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.fleet import fleet_of

pytestmark = pytest.mark.cluster


async def job(ctx, count):
    return sum(await ctx.gather(items_of(ctx, range(count))))


async def test_the_window_keeps_the_tenants_limit_on_live_tasks():
    items = Items()
    with Cluster(1) as cluster:
        assert cluster.leader().call("PUT", "/tenants/default", {"max_live": 100}).status < 300
        async with fleet_of(cluster, job, items.function, slots=32) as fleet:
            assert ((await fleet.run("job", COUNT)).result, items.repeated()) == (COUNT * (COUNT - 1), [])


async def test_a_new_leader_continues_the_list():
    count = 11_000
    items = Items()
    is_open = asyncio.Event()

    async def item(ctx, number):
        await is_open.wait()
        return await items.function(ctx, number)

    async def has_full_window():
        return (await fleet.client.list(parent=task.id, count=True, limit=1)).count == 10_000

    with Cluster(3, timers=QUICK_ELECTIONS) as cluster:
        async with fleet_of(cluster, job, item, slots=64) as fleet:
            task = await fleet.client.submit(fleet.task("job", count))
            await until(has_full_window)
            cluster.leader().kill()
            is_open.set()
            state = await fleet.client.wait(task.id, timeout_s=120)
            children = await fleet.client.list(parent=task.id, count=True, limit=1)
    assert (state.result, children.count) == (count * (count - 1), count)


async def is_deleted(client, task_id):
    try:
        await client.get(task_id)
    except NotFoundError:
        return True
    return False


async def test_retention_keeps_the_results_while_their_parent_waits():
    items = Items()

    async def patient_job(ctx, count):
        total = await job(ctx, count)
        await ctx.wait_for_signal("go")
        return total

    with Cluster(1) as cluster:
        async with fleet_of(cluster, patient_job, items.function, slots=32) as fleet:
            task = await fleet.client.submit(fleet.task("patient_job", COUNT))
            await fleet.reaches(task.id, "input_required")
            later = await fleet.run("item", 1)
            assert cluster.leader().call("PUT", "/settings", {"retention": {"tasks_ms": 1_000}}).status < 300
            await until(lambda: is_deleted(fleet.client, later.id))
            assert cluster.leader().call("PUT", "/settings", {"retention": {"tasks_ms": 600_000}}).status < 300
            await fleet.client.signal("go", task_id=task.id)
            assert (await finished(fleet, task.id)).result == COUNT * (COUNT - 1)
