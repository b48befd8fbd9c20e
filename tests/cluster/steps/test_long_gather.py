"""Tests `ctx.gather` with more children than a journal has entries for, with default settings."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import ConflictError, Dag, StepFailed, TaskFailed
from taskquorum.agent.steps import whole_results
from tests.support.fleet import fleet_of, sibling
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.cluster
COUNT = 1_200


class Items:
    """A child function that counts its runs, and fails for the numbers in `broken`."""

    def __init__(self, broken=()):
        self.runs = Counter()
        self.broken = set(broken)

        async def item(ctx, number):
            self.runs[number] += 1
            if number in self.broken:
                raise TaskFailed("unreadable", f"item {number}", retryable=False)
            return 2 * number

        self.function = item

    def repeated(self):
        return sorted(number for number, runs in self.runs.items() if runs > 1)


def items_of(ctx, numbers, **options):
    return (sibling(ctx, "item", number, **options) for number in numbers)


async def finished(fleet, task_id):
    return await fleet.client.wait(task_id, timeout_s=TIMEOUT_S)


async def until(condition):
    async with asyncio.timeout(TIMEOUT_S):
        while not await condition():
            await asyncio.sleep(0.02)


@pytest.mark.parametrize(("function", "count"), [("job", 10_500), ("plain_job", COUNT)])
async def test_a_long_list_is_one_step_with_every_result_in_order(shared, function, count):
    items = Items()
    numbers = [*range(count), 7, 7]

    async def job(ctx, data):
        return await ctx.gather(items_of(ctx, numbers), returns=int)

    def plain_job(ctx, data):
        return ctx.gather(items_of(ctx, numbers))

    async with fleet_of(shared, job, plain_job, items.function, slots=32) as fleet:
        state = await fleet.run(function)
        [step] = await fleet.client.steps(state.id)
    assert state.result == [2 * number for number in numbers]
    assert state.raw["requirements"]["labels"]["taskquorum.maps"] == "true"
    assert (step["name"], step["map_size"], items.runs.total(), state.warnings) == ("ctx.gather", count + 2, count + 2, [])


@pytest.mark.parametrize("count", [30, COUNT])
@pytest.mark.parametrize("is_tolerated", [True, False])
async def test_a_retry_runs_only_the_failed_items_and_what_followed(shared, count, is_tolerated):
    items = Items(broken=[3, 20])
    steps = []

    async def job(ctx, data):
        await ctx.step("before", steps.append, "before")
        results = await ctx.gather(items_of(ctx, range(count)), return_exceptions=is_tolerated)
        await ctx.step("after", steps.append, "after")
        return [[one.code, one.message.split(" (")[0]] for one in results if isinstance(one, StepFailed)]

    async with fleet_of(shared, job, items.function, slots=32) as fleet:
        state = await fleet.run("job")
        if is_tolerated:
            assert state.result == [["unreadable", "item 3"], ["unreadable", "item 20"]]
        else:
            assert (state.error["code"], items.repeated()) == ("unreadable", [])
        items.broken.clear()
        await fleet.client.retry(state.id)
        assert (await finished(fleet, state.id)).result == []
        with pytest.raises(ConflictError, match="completed"):
            await fleet.client.retry(state.id)
    assert (items.repeated(), steps) == ([3, 20], ["before", *["after"] * (1 + is_tolerated)])


async def test_a_failed_item_with_new_options_runs_with_them(shared):
    runs = Counter()
    options = {"retry": {"max_attempts": 1}}

    async def item(ctx, number):
        runs[number] += 1
        if number == 5 and ctx.attempt < 3:
            raise ConnectionError

    async def job(ctx, data):
        return len(await ctx.gather(items_of(ctx, range(COUNT), **options)))

    async with fleet_of(shared, job, item, slots=32) as fleet:
        state = await fleet.run("job")
        options["retry"] = {"max_attempts": 3, "backoff_ms": 1}
        await fleet.client.retry(state.id)
        assert ((await finished(fleet, state.id)).result, runs.total()) == (COUNT, COUNT + 3)


async def test_new_data_runs_only_the_new_items(shared):
    items = Items()

    async def job(ctx, first):
        results = await ctx.gather(items_of(ctx, reversed(range(first, first + COUNT))))
        if first < 20:
            raise TaskFailed("wrong_start", retryable=False)
        return results[0], results[-1]

    async with fleet_of(shared, job, items.function, slots=32) as fleet:
        state = await fleet.run("job", 0)
        for first in (10, 20):
            await fleet.client.retry(state.id, data=first)
            state = await finished(fleet, state.id)
    assert (state.result, len(items.runs), items.repeated()) == ([2 * (COUNT + 19), 40], COUNT + 20, [])


async def test_a_list_that_becomes_short_keeps_its_finished_items(shared):
    items = Items(broken=[COUNT - 1])

    async def job(ctx, count):
        before = await ctx.gather(items_of(ctx, [-1]))
        results = await ctx.gather(items_of(ctx, range(count)))
        await ctx.sleep(1.05)
        return [*before, sum(results), *await ctx.gather(items_of(ctx, [-2]))]

    async with fleet_of(shared, job, items.function, slots=32) as fleet:
        state = await fleet.run("job", COUNT)
        await fleet.client.retry(state.id, data=900)
        state = await finished(fleet, state.id)
    assert (state.result, state.warnings, items.repeated()) == ([-2, 900 * 899, -4], [], [])


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([(0, 1_010)], [(0, 990)]),
        ([(0, 990), (5_000, 1_100)], [(0, 1_010), (5_000, 1_100)]),
        ([(0, 990)], [(0, 1_010), (5_000, 1_100)]),
        ([(0, 1_050), (5_000, 1_100)], [(5_000, 1_110)]),
        ([(5_000, 1_100)], [(0, 10), (5_000, 1_100)]),
    ],
    ids=["shrunk", "grown before a long one", "grown and followed", "first dropped", "short one inserted"],
)
async def test_each_changed_list_keeps_its_own_children(shared, before, after):
    items = Items()
    crashes = [ConnectionError()]

    async def job(ctx, lists):
        results = [await ctx.gather(items_of(ctx, range(first, first + count))) for first, count in lists]
        if list(map(tuple, lists)) == before:
            raise TaskFailed("wrong_lists", retryable=False)
        if crashes:
            raise crashes.pop()
        return results

    async with fleet_of(shared, job, items.function, slots=32) as fleet:
        state = await fleet.run("job", before)
        await fleet.client.retry(state.id, data=after)
        state = await finished(fleet, state.id)
    assert (state.error, state.warnings, items.repeated()) == (None, [], [])
    assert state.result == [list(range(2 * first, 2 * (first + count), 2)) for first, count in after]


@pytest.mark.parametrize("in_threads", [False, True])
async def test_lists_that_come_in_another_order_get_their_own_results(shared, in_threads):
    items = Items()
    crashes = [ConnectionError()]

    def job(ctx, data):
        def gather(first):
            return first, ctx.gather(items_of(ctx, range(first, first + COUNT)))[0]

        with ThreadPoolExecutor(1) as pool:
            results = sorted((pool.map if in_threads else map)(gather, [0, 5_000] if crashes else [5_000, 0]))
        if crashes:
            raise crashes.pop()
        return results

    async with fleet_of(shared, job, items.function, slots=32) as fleet:
        state = await fleet.run("job")
    assert (state.result, items.repeated()) == ([[0, 0], [5_000, 10_000]], [])


async def test_a_list_that_differs_in_every_run_is_paid_once(shared):
    items = Items()
    starts = iter(range(0, 100 * COUNT, COUNT))

    async def job(ctx, data):
        await ctx.gather(items_of(ctx, range(first := next(starts), first + COUNT)))
        await ctx.sleep(1.05)

    async with fleet_of(shared, job, items.function, slots=32) as fleet:
        assert ((await fleet.run("job")).error["code"], items.runs.total()) == ("step_changed", COUNT)


@pytest.mark.parametrize(
    ("shape", "error"), [("invalid last item", "invalid"), ("too many", "too_many_steps"), ("full journal", "too_many_steps")]
)
async def test_a_call_that_cannot_work_starts_no_child(shared, shape, error):
    items = Items()

    async def job(ctx, data):
        one = sibling(ctx, "item", 1)
        if shape == "invalid last item":
            await ctx.gather(items_of(ctx, range(COUNT)), sibling(ctx, "item", 1, priority=99))
        await ctx.gather([one] * 1_000_001 if shape == "too many" else [*[one] * 10_000, Dag([one])])

    async with fleet_of(shared, job, items.function) as fleet:
        state = await fleet.run("job")
        children = await fleet.client.list(parent=state.id)
    assert (state.error["code"], children.items) == (error, [])


@pytest.mark.parametrize("shape", ["few", "many", "graph"])
async def test_the_waiting_parent_shows_the_share_of_finished_children(shared, shape):
    count = COUNT if shape == "many" else 12

    async def item(ctx, number):
        if number >= count - 3:
            await ctx.wait_for_signal("never")

    async def job(ctx, data):
        await ctx.call(sibling(ctx, "item", 0))
        children = list(items_of(ctx, range(count)))
        await (ctx.call(Dag(children)) if shape == "graph" else ctx.gather(children))

    async def shows_share():
        return (await fleet.client.get(task.id)).raw["progress"] == (count - 3) / count

    async with fleet_of(shared, job, item, slots=32) as fleet:
        task = await fleet.client.submit(fleet.task("job"))
        await until(shows_share)
        await fleet.client.cancel(task.id, kill=True)


@pytest.mark.parametrize("cause", ["cancel", "timeout"])
async def test_a_cancellation_ends_the_window_and_creates_no_more(shared, cause):
    async def job(ctx, data):
        async with ctx.timeout(1 if cause == "timeout" else 1_000):
            await ctx.gather(sibling(ctx, "unserved", number) for number in range(11_000))

    async def count(status=None):
        return (await fleet.client.list(parent=task.id, status=status, count=True, limit=1)).count

    async def has_full_window():
        return await count() == 10_000

    async def are_all_cancelled():
        return await count("cancelled") == await count()

    async with fleet_of(shared, job) as fleet:
        task = await fleet.client.submit(fleet.task("job", retry=1))
        if cause == "cancel":
            await until(has_full_window)
            await fleet.client.cancel(task.id)
        assert (await finished(fleet, task.id)).status == ("cancelled" if cause == "cancel" else "failed")
        await until(are_all_cancelled)
        assert await count() <= 10_000


async def test_a_cancelled_map_resumes_and_a_fork_shares_its_results(shared):
    items = Items()
    is_open = asyncio.Event()

    async def gate(ctx, data):
        await is_open.wait()
        return 0

    async def job(ctx, data):
        return await ctx.step("sum", sum, await ctx.gather(items_of(ctx, range(COUNT)), sibling(ctx, "gate")))

    async def has_only_gate_left():
        return (await fleet.client.list(parent=task.id, status="completed", count=True, limit=1)).count == COUNT

    async with fleet_of(shared, job, gate, items.function, slots=32) as fleet:
        task = await fleet.client.submit(fleet.task("job"))
        await until(has_only_gate_left)
        await fleet.client.cancel(task.id, kill=True)
        is_open.set()
        await fleet.client.retry(task.id)
        state = await finished(fleet, task.id)
        fork = await fleet.client.fork(task.id, from_step=(await fleet.client.steps(task.id))[-1]["number"])
        assert (state.result, (await finished(fleet, fork["id"])).result, items.repeated()) == (*[COUNT * (COUNT - 1)] * 2, [])


async def test_a_fork_keeps_the_child_that_it_ran_for_an_unfinished_one(shared):
    items = Items()
    is_open = asyncio.Event()
    starts = []

    async def slow(ctx, data):
        starts.append(ctx.task_id)
        if len(starts) > 1:
            return "of the fork"
        await is_open.wait()
        return "of the original"

    async def job(ctx, data):
        async def beside():
            await ctx.wait_for_signal("go")
            await ctx.step("beside", int)

        results, _ = await asyncio.gather(ctx.gather(sibling(ctx, "slow"), items_of(ctx, range(COUNT))), beside())
        await ctx.ask("end?")
        return results[0]

    async def has_started():
        return bool(starts) and len(items.runs) == COUNT

    async def has_step_beside():
        return any(step["name"] == "beside" for step in await fleet.client.steps(task.id))

    async def asks(task_id):
        return (await fleet.client.get(task_id)).status == "input_required"

    async with fleet_of(shared, job, slow, items.function, slots=32) as fleet:
        task = await fleet.client.submit(fleet.task("job"))
        await until(has_started)
        await fleet.client.signal("go", task_id=task.id)
        await until(has_step_beside)
        fork = await fleet.client.fork(task.id, from_step=(await fleet.client.steps(task.id))[-1]["number"])
        await until(lambda: asks(fork["id"]))
        is_open.set()
        await until(lambda: asks(task.id))
        await fleet.client.give_input(fork["id"], True)
        assert (await finished(fleet, fork["id"])).result == "of the fork"


async def test_large_data_and_results_arrive_whole(shared):
    async def item(ctx, data):
        if data == "expand":
            await ctx.expand([sibling(ctx, "item", "x" * 600_000, name=name) for name in "abc"])
            return None
        return data

    async def job(ctx, data):
        *_, large, leaves = await ctx.gather(items_of(ctx, [*range(COUNT), "y" * 1_500_000, "expand"]))
        return len(large), {name: len(text) for name, text in leaves.items()}

    async with fleet_of(shared, job, item, slots=32) as fleet:
        assert (await fleet.run("job")).result == [1_500_000, dict.fromkeys("abc", 600_000)]


async def test_results_beyond_the_size_of_a_journal_stay_with_the_children(shared):
    async def item(ctx, number):
        return "x" * 900_000

    async def job(ctx, data):
        return await ctx.step("add", int, sum(map(len, await ctx.gather(items_of(ctx, range(80))))))

    async with fleet_of(shared, job, item) as fleet:
        assert (await fleet.run("job")).result == 72_000_000


async def test_results_that_do_not_fit_are_kept_for_a_retry(shared, monkeypatch):
    runs = []

    async def item(ctx, number):
        runs.append(number)
        return "x" * 10_000

    async def job(ctx, data):
        return len(await ctx.gather(items_of(ctx, range(COUNT)), return_exceptions=True))

    async with fleet_of(shared, job, item, slots=32) as fleet:
        with monkeypatch.context() as patch:
            patch.setattr(whole_results, "_free_bytes", lambda: 0)
            state = await fleet.run("job")
        await fleet.client.retry(state.id)
        assert (state.error["code"], (await finished(fleet, state.id)).result, len(runs)) == ("results_too_large", COUNT, COUNT)


async def test_the_total_cost_counts_each_try_of_each_item_once(shared):
    items = Items(broken=[3])

    async def item(ctx, number):
        ctx.add_cost(tokens=10)
        return await items.function(ctx, number)

    async def job(ctx, data):
        await ctx.gather(items_of(ctx, range(COUNT)))

    async with fleet_of(shared, job, item, slots=32) as fleet:
        state = await fleet.run("job")
        items.broken.clear()
        await fleet.client.retry(state.id)
        assert (await finished(fleet, state.id)).succeeded
        cost = await fleet.client.cost(state.id)
    assert (cost["total"], cost["tasks"], cost["complete"]) == ({"tokens": 10 * (COUNT + 1)}, COUNT + 1, True)
