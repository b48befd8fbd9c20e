"""Tests what graphs promise about values, cleanups and retries, with default settings."""

import asyncio

import pytest

from taskquorum import ConflictError, Dag, LeaseLost, Task, TaskFailed
from tests.cluster.steps.test_long_gather import Items, finished, until
from tests.support.fleet import fleet_of, sibling

pytestmark = pytest.mark.cluster


async def page(ctx, size):
    return "x" * size if size else {"task_id": ctx.task_id, "status": "completed", "href": "/api/v1/tasks"}


async def crawl(ctx, depth):
    pages = [sibling(ctx, "page", size, name=f"page-{at}") for at, size in enumerate([0, *[900_000] * 11, 1_200_000])]
    await ctx.expand([sibling(ctx, "crawl", depth - 1, name="deeper")] if depth else pages)


def measured(result):
    pages = result
    while len(pages) == 1:
        [pages] = pages.values()
    return [len(pages.pop("page-0")), sum(map(len, pages.values()))]


@pytest.mark.parametrize("shape", ["dependency", "dependency on a graph", "child", "awaited graph"])
async def test_a_function_gets_real_values_at_any_depth(shared, shape):
    async def measure(ctx, data):
        if shape.startswith("dependency"):
            return measured(ctx.inputs)
        child = sibling(ctx, "crawl", 1)
        return measured(await ctx.call(child if shape == "child" else Dag([child])))

    async with fleet_of(shared, page, crawl, measure) as fleet:
        dependencies = []
        if shape.startswith("dependency"):
            source = fleet.task("crawl", 1)
            dependencies = [(await fleet.client.submit(source if shape == "dependency" else Dag([source]))).id]
        assert (await fleet.run("measure", dependencies=dependencies)).result == [3, 11_100_000]


@pytest.mark.parametrize("shape", ["live branch", "cancelled graph"])
async def test_a_cleanup_waits_until_the_work_around_its_dependency_has_stopped(shared, shape):
    has_started, may_end = asyncio.Event(), asyncio.Event()

    async def slow(ctx, data):
        assert not ctx.cancelled
        has_started.set()
        await may_end.wait()

    async def broken(ctx, data):
        raise TaskFailed("broken", retryable=False)

    async def cleanup(ctx, data):
        return may_end.is_set()

    async with fleet_of(shared, slow, broken, cleanup) as fleet:
        work = await fleet.client.submit(Dag([fleet.task("slow")]))
        await has_started.wait()
        if shape == "live branch":
            failure = await fleet.client.submit(fleet.task("broken"))
            work = await fleet.client.submit(fleet.task("cleanup", dependencies=[failure.id, work.id]))
        last = await fleet.client.submit(fleet.task("cleanup", dependencies=[work.id], on_dependency_failure="run"))
        if shape == "cancelled graph":
            await fleet.client.cancel(work.id)
        await finished(fleet, work.id)
        assert (await fleet.client.get(last.id)).status == "blocked"
        may_end.set()
        assert (await finished(fleet, last.id)).result is True


async def test_a_loser_cleans_up_and_does_not_change_the_result(shared):
    has_reserved, has_released = asyncio.Event(), asyncio.Event()

    async def quick(ctx, data):
        await has_reserved.wait()
        return "booked"

    async def release():
        has_released.set()

    async def slow(ctx, data):
        has_reserved.set()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await ctx.step("release", release)
        return "late"

    async with fleet_of(shared, quick, slow) as fleet:
        job = await fleet.client.submit(Dag([fleet.task(name, name=name) for name in ("quick", "slow")], join="any"))
        loser = await finished(fleet, job.tasks["slow"])
        assert (loser.status, has_released.is_set()) == ("cancelled", True)
        assert (await fleet.client.get(job.id)).result == {"quick": "booked", "slow": None}


async def test_a_graph_without_tasks_waits_for_its_dependencies(shared):
    items = Items(broken=[1])
    async with fleet_of(shared, items.function) as fleet:
        first = await fleet.run("item", 1)
        empty = Task("build", dependencies=[first.id]).dataflow([Task("a", produces=["table"])], goal=["table"], given=["table"])
        job = await fleet.client.submit(empty, wait=True)
        assert job.error["code"] == "dependency_failed"
        items.broken.clear()
        await fleet.client.retry(first.id)
        await fleet.client.retry(job.id)
        assert ((await finished(fleet, job.id)).result, (await fleet.client.get(first.id)).result) == ({}, 2)


@pytest.mark.parametrize("is_awaited", [True, False])
async def test_a_retry_runs_the_failed_optional_tasks_again(shared, is_awaited):
    items = Items(broken=[1])

    def graph():
        return Dag([fleet.task("item", number, name=str(number), optional=True) for number in range(3)])

    async def job(ctx, data):
        return await ctx.call(graph())

    async with fleet_of(shared, job, items.function) as fleet:
        state = await fleet.client.submit(fleet.task("job") if is_awaited else graph(), wait=True)
        assert state.result == {"0": 0, "1": None, "2": 4}
        items.broken.clear()
        await fleet.client.retry(state.id)
        assert ((await finished(fleet, state.id)).result, items.repeated()) == ({"0": 0, "1": 2, "2": 4}, [1])


@pytest.mark.parametrize("waits_in_slot", [True, False])
@pytest.mark.parametrize("cleans_up", [True, False])
async def test_a_cancelled_task_resumes_unless_it_has_cleaned_up(shared, cleans_up, waits_in_slot):
    done = []
    is_open = asyncio.Event()

    async def book(ctx, data):
        await ctx.step("reserve", done.append, "reserve")
        try:
            done.append("waits")
            await (is_open.wait() if waits_in_slot else ctx.wait_for_signal("go"))
        except asyncio.CancelledError:
            if cleans_up:
                await ctx.step("release", done.append, "release")
            raise
        return "booked"

    async def is_waiting():
        return "waits" in done and (waits_in_slot or (await fleet.client.get(task.id)).status == "input_required")

    async with fleet_of(shared, book) as fleet:
        task = await fleet.client.submit(fleet.task("book"))
        await until(is_waiting)
        await fleet.client.cancel(task.id)
        assert (await finished(fleet, task.id)).status == "cancelled"
        if cleans_up:
            with pytest.raises(ConflictError, match="'release' ran after its cancellation"):
                await fleet.client.retry(task.id)
        else:
            is_open.set()
            await fleet.client.retry(task.id)
            if not waits_in_slot:
                await fleet.client.signal("go", task_id=task.id)
            assert ((await finished(fleet, task.id)).result, done.count("reserve")) == ("booked", 1)


@pytest.mark.parametrize(("steps", "error"), [(0, LeaseLost), (1, RuntimeError)])
async def test_a_step_after_the_end_of_its_task_raises_an_ordinary_error(shared, steps, error):
    has_ended = asyncio.Event()
    loops = []

    async def work(ctx, data):
        async def background():
            await has_ended.wait()
            await ctx.step("late", int)

        for _ in range(steps):
            await ctx.step("early", int)
        loops.append(asyncio.create_task(background()))

    async with fleet_of(shared, work) as fleet:
        assert (await fleet.run("work")).succeeded
        has_ended.set()
        with pytest.raises(error, match="has already finished"):
            await loops[0]


async def count(ctx, data):
    return len(data["items"]) * len(data.get("prompt", "x"))


async def add(ctx, data):
    return sum(ctx.inputs.values())


@pytest.mark.parametrize(
    ("items", "size", "prompt", "limits"),
    [
        (20_000, 60, 1, None),
        (3, 2_000_000, 1, None),
        (20_000, 60, 1, {"tasks": 10}),
        (5, 1, 2_000_000, None),
        (200_000, 0, 1, None),
    ],
)
async def test_map_reduce_takes_what_task_data_takes(shared, items, size, prompt, limits):
    async with fleet_of(shared, count, add) as fleet:
        mapper = fleet.task("count", {"prompt": "x" * prompt})
        job = Task("survey").map_reduce(["x" * size] * items, map=mapper, reduce=fleet.task("add"), limits=limits)
        assert (await fleet.client.submit(job, wait=True)).result == {"reduce": items * prompt}


@pytest.mark.parametrize(("size", "limits"), [(1, {}), (1, {"tasks": 20}), (1, {"depth": 2}), (2_000, {"tasks": 8})])
async def test_map_reduce_generates_a_graph_within_its_limits(shared, size, limits):
    async with fleet_of(shared, count, add, slots=1_000) as fleet:
        await fleet.run("add")
        mapper = fleet.task("count", expected_ms=10_000)
        job = Task("survey").map_reduce(["x" * size] * 2_000, map=mapper, reduce=fleet.task("add"), limits=limits)
        submitted = await fleet.client.link.call("POST", "/tasks/distributed", json=job.to_wire())
        assert (await finished(fleet, submitted.body["id"])).result == {"reduce": 2_000}


@pytest.mark.parametrize("has_effects", [False, True])
@pytest.mark.parametrize("shape", ["child", "long list", "graph"])
async def test_a_retried_job_does_not_continue_a_task_that_has_cleaned_up(shared, shape, has_effects):
    events = []

    async def book(ctx, number):
        if number:
            return
        record = ctx.effect if has_effects else ctx.step
        await record("reserve", events.append, "reserve")
        try:
            events.append("use")
            await asyncio.sleep(0 if "release" in events else 60)
        finally:
            await record("release", events.append, "release")

    async def job(ctx, count):
        await ctx.gather(sibling(ctx, "book", number) for number in range(count))

    async def is_in_use():
        return "use" in events

    async def has_stopped():
        return not (await fleet.client.list(parent=task.id, status="cancelling")).items

    async with fleet_of(shared, book, job, slots=32) as fleet:
        work = Dag([fleet.task("book", 0)]) if shape == "graph" else fleet.task("job", 1 if shape == "child" else 1_001)
        task = await fleet.client.submit(work)
        await until(is_in_use)
        await fleet.client.cancel(task.id)
        await finished(fleet, task.id)
        await until(has_stopped)
        if shape == "graph" and has_effects:
            with pytest.raises(ConflictError, match="'release' ran after its cancellation"):
                await fleet.client.retry(task.id)
        elif has_effects:
            await fleet.client.retry(task.id)
            await until(lambda: has_question(fleet, task.id))
            await fleet.client.cancel(task.id, kill=True)
        else:
            await fleet.client.retry(task.id)
            assert (await finished(fleet, task.id)).succeeded
    assert events == ["reserve", "use", "release"] * (1 if has_effects else 2)


async def has_question(fleet, parent):
    return bool((await fleet.client.list(parent=parent, status="input_required")).items)
