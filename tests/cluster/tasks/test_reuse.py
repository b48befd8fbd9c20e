"""Tests that equal tasks with `reuse` share one result, and that nothing else does, with default settings."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import AsyncClient, BudgetExhausted, Client, Dag, InvalidError, NotFoundError, StepFailed, Task, TaskFailed
from tests.cluster.steps.test_long_gather import finished, until
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.fleet import fleet_of, sibling

pytestmark = pytest.mark.cluster


class Work:
    """A function that counts its runs, costs 5 tokens, and returns something new each time. It can be held up."""

    def __init__(self, is_open=True):
        self.runs = []
        self.gate = asyncio.Event()
        if is_open:
            self.gate.set()

        async def work(ctx, data):
            self.runs.append(data)
            run = len(self.runs)
            await self.gate.wait()
            ctx.add_cost(tokens=5)
            return run

        self.function = work

    async def has_started(self, count=1):
        async def has_run():
            return len(self.runs) >= count

        await until(has_run)


async def submit_equal(fleet, count, kind="work", **options):
    return [(await fleet.client.submit(fleet.task(kind, "same", reuse="v1", **options))).id for _ in range(count)]


async def results_of(fleet, ids):
    return [(await finished(fleet, task_id)).result for task_id in ids]


async def test_a_hit_has_the_result_of_its_source_and_costs_nothing(shared):
    work = Work()
    async with fleet_of(shared, work.function) as fleet:
        first = await fleet.run("work", {"a": 1, "b": [2]}, reuse="v1")
        hit = await fleet.run("work", {"b": [2], "a": 1}, reuse="v1", priority=3, labels={"x": "y"}, max_cost={"tokens": 1})
        cost = await fleet.client.cost(hit.id)
        explained = [(await fleet.client.explain(task.id))["why"] for task in (first, hit)]
    assert (hit.result, hit["reused_from"], hit["attempts"], len(work.runs)) == (1, first.id, 0, 1)
    assert (cost["total"], cost["saved"], cost["reused"]) == ({}, {"tokens": 5}, 1)
    assert explained == [
        "it has completed; equal tasks reuse its result",
        f"it has completed with the result of the equal task {first.id}",
    ]


@pytest.mark.parametrize(
    "change",
    [{"reuse": "v2"}, {"reuse": None}, {"data": 1.0}, {"tenant": "other"}, {"resources": {"slots": 2}}, {"writes": ["f"]}],
)
async def test_a_task_that_differs_runs(shared, change):
    work = Work()
    async with fleet_of(shared, work.function) as fleet:
        await fleet.run("work", 1, reuse="v1")
        assert (await fleet.run("work", **{"data": 1, "reuse": "v1", **change})).result == 2


async def test_files_and_large_data_count_by_their_content(shared):
    work = Work()
    async with fleet_of(shared, work.function) as fleet:
        files = [await fleet.client.upload_blob(content) for content in (b"one", b"one", b"two")]
        values = [*files, "a" * (2 << 20), "a" * (2 << 20), "b" * (2 << 20)]
        assert [(await fleet.run("work", value, reuse="v1")).result for value in values] == [1, 1, 2, 3, 3, 4]


async def test_a_large_result_outlives_its_source(shared):
    async def large(ctx, data):
        return "x" * (3 << 20)

    async with fleet_of(shared, large) as fleet:
        source, hit = [await fleet.run("large", reuse="v1") for _ in range(2)]
        await fleet.client.delete_task(source.id)
        assert (hit["reused_from"], await fleet.client.result(hit.id)) == (source.id, "x" * (3 << 20))


@pytest.mark.parametrize("count", [40, 2_000])
async def test_only_the_changed_items_of_a_job_run_and_are_charged(shared, count):
    work = Work()

    async def job(ctx, changed):
        items = [f"new {number}" if number < changed else number for number in range(count)]
        return await ctx.gather(sibling(ctx, "work", item, reuse="v1") for item in items)

    async with fleet_of(shared, job, work.function, slots=32) as fleet:
        first = await fleet.run("job", 0)
        second = await fleet.run("job", 10, max_cost={"tokens": 60})
        cost = await fleet.client.cost(second.id)
    assert (second.result[10:], sorted(work.runs[count:])) == (first.result[10:], [f"new {number}" for number in range(10)])
    assert (cost["total"], cost["reused"], cost["saved"]) == ({"tokens": 50}, count - 10, {"tokens": 5 * (count - 10)})


async def test_a_graph_runs_only_what_follows_from_a_changed_result(shared):
    runs = Counter()

    async def size(ctx, text):
        runs["size"] += 1
        return len(text)

    async def twice(ctx, data):
        runs["twice"] += 1
        return 2 * ctx.inputs["size"]

    async def result_for(text):
        dag = Dag()
        first = dag.add(fleet.task("size", text, name="size", reuse="v1"))
        dag.add(fleet.task("twice", name="twice", reuse="v1"), after=[first])
        return (await fleet.client.submit(dag, wait=True)).result["twice"]

    async with fleet_of(shared, size, twice) as fleet:
        assert [await result_for(text) for text in ("ab", "ab", "cd", "abc")] == [4, 4, 4, 6]
    assert runs == {"size": 3, "twice": 2}


async def test_a_plan_reuses_only_the_named_types(shared):
    work = Work()

    async def check(ctx, data):
        return await work.function(ctx, data)

    async with fleet_of(shared, work.function, check) as fleet:
        types = [fleet.prefix + "work", fleet.prefix + "check"]
        plan = {"tasks": [{"name": name[9:], "task_type": name, "data": name[9:]} for name in types]}
        for _ in range(2):
            assert (await fleet.client.submit(Dag.from_plan(plan, types=types, reuse={types[0]: "v1"}), wait=True)).succeeded
    assert Counter(work.runs) == {"work": 1, "check": 2}


async def test_each_run_of_a_schedule_runs_and_its_unchanged_items_do_not(shared):
    work = Work()

    async def nightly(ctx, data):
        return [ctx.due_at.day, await ctx.call(sibling(ctx, "work", reuse="v1"))]

    async with fleet_of(shared, nightly, work.function) as fleet:
        await fleet.client.put_schedule(fleet.prefix, fleet.task("nightly", reuse="v1"), cron="0 0 1 1 *")
        for day in (1, 2):
            run = await fleet.client.run_schedule(fleet.prefix, due_at=f"2020-01-0{day}T00:00:00Z")
            assert (await finished(fleet, run.id)).result == [day, 1]


async def test_a_hundred_equal_tasks_run_once_although_the_leader_is_killed():
    work = Work(is_open=False)

    async def submit():
        async with AsyncClient(cluster.servers) as client:
            return (await client.submit(fleet.task("work", reuse="v1"))).id

    with Cluster(3, timers=QUICK_ELECTIONS) as cluster:
        async with fleet_of(cluster, work.function, slots=8) as fleet:
            ids = await asyncio.gather(*(submit() for _ in range(50)))
            await work.has_started()
            cluster.leader().kill()
            ids += await asyncio.gather(*(submit() for _ in range(50)))
            work.gate.set()
            states = [await finished(fleet, task_id) for task_id in ids]
    [source] = [state for state in states if state["attempts"]]
    assert {(state.result, state.raw.get("reused_from", state.id)) for state in states} == {(source.result, source.id)}


@pytest.mark.parametrize("ending", ["fails", "is cancelled"])
async def test_the_next_task_runs_if_the_first_does_not_complete(shared, ending):
    work = Work(is_open=False)

    async def fragile(ctx, data):
        if (run := await work.function(ctx, data)) == 1:
            raise TaskFailed("broken", retryable=False)
        return run

    async with fleet_of(shared, fragile) as fleet:
        first, *others = await submit_equal(fleet, 4, "fragile")
        await work.has_started()
        why = (await fleet.client.explain(others[0]))["why"]
        if ending == "is cancelled":
            await fleet.client.cancel(first)
        work.gate.set()
        assert await results_of(fleet, others) == [2, 2, 2]
    assert why == f"it is held back: waits for the result of the equal task {first}"


async def test_nobody_waits_for_a_task_that_waits_for_money(shared):
    work = Work()
    async with fleet_of(shared, work.function) as fleet:
        await fleet.client.put_budget(fleet.prefix, {"tokens": 1}, when_exhausted="ask")
        ids = await submit_equal(fleet, 1, budget=fleet.prefix, cost_estimate={"tokens": 5}) + await submit_equal(fleet, 1)
        assert await results_of(fleet, ids) == [1, 1]
        assert (await fleet.client.get(ids[0]))["reused_from"] == ids[1]


async def test_equal_tasks_that_have_all_waited_for_one_budget_pay_once(shared):
    work = Work()

    async def paid(ctx, data):
        return await ctx.step("work", lambda: work.function(ctx, data), estimate={"tokens": 5})

    async def all_wait():
        explained = [await fleet.client.explain(task_id) for task_id in ids]
        return all("waits for budget" in one["why"] for one in explained)

    async with fleet_of(shared, paid) as fleet:
        await fleet.client.put_budget(fleet.prefix, {"tokens": 1}, when_exhausted="ask")
        ids = await submit_equal(fleet, 3, "paid", budget=fleet.prefix)
        await until(all_wait)
        await fleet.client.put_budget(fleet.prefix, {"tokens": 100}, when_exhausted="ask")
        assert (await results_of(fleet, ids), len(work.runs)) == ([1, 1, 1], 1)


async def test_an_urgent_task_overtakes_an_equal_one_in_the_queue(shared):
    work = Work(is_open=False)
    async with fleet_of(shared, work.function, slots=1) as fleet:
        await fleet.client.submit(fleet.task("work", "running"))
        await work.has_started()
        await fleet.client.submit_many([fleet.task("work", "backlog") for _ in range(5)])
        ids = await submit_equal(fleet, 1, priority=-5) + await submit_equal(fleet, 1, priority=9)
        work.gate.set()
        slow, urgent = [await finished(fleet, task_id) for task_id in ids]
    assert (slow.result, slow["reused_from"]) == (urgent.result, urgent.id)
    assert (urgent["attempts"], slow["attempts"], work.runs.count("same")) == (1, 0, 1)


async def test_a_descendant_that_equals_its_ancestor_runs(shared):
    depths = iter(range(3))

    async def deepen(ctx, data):
        depth = await ctx.step("depth", next, depths, match=False)
        return depth if depth == 2 else await ctx.call(sibling(ctx, "deepen", data, reuse="v1"))

    async with fleet_of(shared, deepen) as fleet:
        assert await results_of(fleet, await submit_equal(fleet, 3, "deepen")) == [2, 2, 2]


async def tolerate(ctx, client):
    with pytest.raises(StepFailed):
        await ctx.call(sibling(ctx, "fail"))


async def catch_budget(ctx, client):
    with pytest.raises(TaskFailed):
        await ctx.step("paid", int, estimate={"tokens": 1_000})


async def catch_spend(ctx, client):
    with pytest.raises(BudgetExhausted):
        await ctx.spend(tokens=1_000)


async def give_up_step(ctx, client):
    step = asyncio.ensure_future(ctx.step("slow", asyncio.sleep, 60))
    await ctx.step("quick", asyncio.sleep, 0.05)
    step.cancel()
    await asyncio.wait([step])


async def get_key_in_pool(ctx, client):
    with Client(client.link.servers) as plain, ThreadPoolExecutor(1) as pool, pytest.raises(NotFoundError):
        await asyncio.wrap_future(pool.submit(plain.kv_get, ctx.task_id))


async def lock_with_client(ctx, client):
    async with client.lock(ctx.task_id):
        pass


async def lock(ctx, client):
    async with ctx.lock(ctx.task_id):
        pass


async def get_key(ctx, client):
    with pytest.raises(NotFoundError):
        await client.kv_get(ctx.task_id)


async def get_session(ctx, client):
    with pytest.raises(NotFoundError):
        await client.session(ctx.task_id)


ACTIONS = {
    "effect": (lambda ctx, client: ctx.effect("send", int), "effect"),
    "question": (lambda ctx, client: ctx.ask("Go on?", deadline=0.01, otherwise=True), "question"),
    "signal": (lambda ctx, client: ctx.wait_for_signal("go", deadline=0.01, otherwise=None), "signal"),
    "read": (lambda ctx, client: ctx.read(ctx.task_id), "shared_state"),
    "get": (get_key, "shared_state"),
    "get in a step": (lambda ctx, client: ctx.step("list", lambda: get_key(ctx, client)), "shared_state"),
    "put": (lambda ctx, client: client.kv_put(ctx.task_id, 1), "shared_state"),
    "sessions": (get_session, "shared_state"),
    "lock": (lock, "shared_state"),
    "claims": (lambda ctx, client: ctx.call(sibling(ctx, "work", writes=[ctx.task_id])), "claims"),
    "failed child": (tolerate, "tolerated_failure"),
    "budget": (catch_budget, "tolerated_failure"),
    "cancelled step": (give_up_step, "tolerated_failure"),
    "refused money": (catch_spend, "shared_state"),
    "get in a pool": (get_key_in_pool, "shared_state"),
    "lock of a client": (lock_with_client, "shared_state"),
}


@pytest.mark.parametrize("action", ACTIONS)
async def test_a_task_whose_child_does_more_than_compute_is_no_source(shared, action):
    act, reason = ACTIONS[action]

    async def job(ctx, data):
        await ctx.call(sibling(ctx, "child"))
        return ctx.task_id

    async def child(ctx, data):
        await act(ctx, fleet.client)

    async def fail(ctx, data):
        raise TaskFailed("broken", retryable=False)

    async with fleet_of(shared, job, child, fail, Work().function) as fleet:
        ids = await submit_equal(fleet, 3, "job", max_cost={"tokens": 100})
        assert await results_of(fleet, ids) == ids
        later = await fleet.run("job", "same", reuse="v1", max_cost={"tokens": 100})
        explained = await fleet.client.explain(later.id)
    assert (later.result, explained["reuse"]["no_source"]) == (later.id, reason)
    assert "equal tasks cannot reuse its result, because the task" in explained["why"]


async def test_a_result_that_an_overdrawn_budget_has_cut_short_is_not_reused(shared):
    async def job(ctx, data):
        await ctx.step("paid", lambda: ctx.add_cost(tokens=50))
        while is_limited and not ctx.over_budget:
            await asyncio.sleep(0.02)
        return "a part" if ctx.over_budget else "all"

    async with fleet_of(shared, job) as fleet:
        is_limited = True
        assert (await fleet.run("job", reuse="v1", max_cost={"tokens": 10})).result == "a part"
        is_limited = False
        assert (await fleet.run("job", reuse="v1")).result == "all"


async def test_nobody_waits_for_a_task_behind_another_concurrency_key(shared):
    work, holder = Work(), Work(is_open=False)

    async def hold(ctx, data):
        return await holder.function(ctx, data)

    async with fleet_of(shared, hold, work.function) as fleet:
        limit = {"key": fleet.prefix, "max": 1}
        await fleet.client.submit(fleet.task("hold", concurrency=limit))
        await holder.has_started(1)
        await submit_equal(fleet, 1, concurrency=limit)
        assert await results_of(fleet, await submit_equal(fleet, 1)) == [1]
        holder.gate.set()


async def test_an_effect_releases_every_waiting_task_at_once(shared):
    work = Work(is_open=False)

    async def notify(ctx, data):
        await ctx.effect("send", int)
        return await work.function(ctx, data)

    async with fleet_of(shared, notify) as fleet:
        await submit_equal(fleet, 4, "notify")
        await work.has_started(4)
        work.gate.set()


async def test_steps_and_time_limits_leave_a_task_a_source(shared):
    async def job(ctx, data):
        async with ctx.timeout(60):
            await ctx.sleep(0.01)
            return [await ctx.step("id", str, ctx.task_id), await ctx.call(sibling(ctx, "work"))]

    async with fleet_of(shared, job, Work().function) as fleet:
        ids = await submit_equal(fleet, 2, "job")
        assert await results_of(fleet, ids) == [[ids[0], 1]] * 2
        assert (await fleet.client.cost(ids[1]))["saved"] == {"tokens": 5}


async def test_the_results_of_added_children_are_reused(shared):
    async def split(ctx, data):
        await ctx.expand([sibling(ctx, "work", name="part")])

    async with fleet_of(shared, split, Work().function) as fleet:
        assert await results_of(fleet, await submit_equal(fleet, 2, "split")) == [{"part": 1}] * 2


async def test_a_result_that_a_cancellation_has_cut_short_is_not_reused(shared):
    work = Work()

    def partial(ctx, data):
        work.runs.append(data)
        return "part" if len(work.runs) == 1 and ctx.stopping.wait(30) else "whole"

    async with fleet_of(shared, partial) as fleet:
        [first] = await submit_equal(fleet, 1, "partial")
        await work.has_started()
        await fleet.client.cancel(first)
        await finished(fleet, first)
        assert await results_of(fleet, await submit_equal(fleet, 1, "partial")) == ["whole"]


@pytest.mark.parametrize("target", [0, 1], ids=["source", "hit"])
@pytest.mark.parametrize("action", ["delete_task", "retry", "fork"])
async def test_a_bad_result_can_be_replaced(shared, action, target):
    work = Work()

    async def with_step(ctx, data):
        return await ctx.step("work", lambda: work.function(ctx, data))

    async with fleet_of(shared, with_step) as fleet:
        ids = await submit_equal(fleet, 2, "with_step")
        assert await results_of(fleet, ids) == [1, 1]
        await getattr(fleet.client, action)(ids[target])
        assert await results_of(fleet, await submit_equal(fleet, 2, "with_step")) == [2, 2]


@pytest.mark.parametrize("count", [3, 1_100])
async def test_one_item_of_a_job_can_be_evicted(shared, count):
    work = Work()

    async def job(ctx, data):
        return await ctx.gather(sibling(ctx, "work", number, reuse="v1") for number in range(count))

    async with fleet_of(shared, job, work.function, slots=32) as fleet:
        first = await fleet.run("job", reuse="v1")
        [item] = (await fleet.client.list(parent=first.id, limit=1)).items
        await fleet.client.delete_task(item["id"])
        second = await fleet.run("job", reuse="v1")
        assert await fleet.client.result(first.id) == first.result
    assert (work.runs[count:], second.result[item["task_data"]]) == ([item["task_data"]], count + 1)


async def test_a_hit_does_not_keep_a_result_beyond_the_retention_of_its_source():
    work = Work()

    async def is_deleted():
        return source.id not in [task["id"] for task in (await fleet.client.list()).items]

    with Cluster(1) as cluster:
        async with fleet_of(cluster, work.function) as fleet:
            source, hit = [await fleet.run("work", reuse="v1") for _ in range(2)]
            assert (
                cluster.leader().call("PUT", "/settings", {"retention": {"tasks_max": 1, "tasks_bytes_max": 1 << 20}}).status
                < 300
            )
            await until(is_deleted)
            assert (hit.result, await fleet.client.result(hit.id), (await fleet.run("work", reuse="v1")).result) == (1, 1, 2)
        metrics = cluster.leader().call("GET", "/metrics", base="").raw.decode()
    assert f'tasks_reused_total{{tenant="default",task_type="{fleet.prefix}work"}} 1' in metrics


@pytest.mark.parametrize(
    "task",
    [
        Task("a", reuse="v1", gang={"id": "g", "size": 2}),
        Task("a").planned_by(Task("plan", reuse="v1")),
        Task("a", reuse="v1").map_reduce([1], map=Task("m"), reduce=Task("r")),
    ],
    ids=["gang", "planner", "graph"],
)
async def test_reuse_is_refused_where_it_cannot_work(shared, task):
    async with AsyncClient(shared.servers) as client:
        with pytest.raises(InvalidError, match="reuse"):
            await client.submit(task)
