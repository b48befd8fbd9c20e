"""Nodes refuse new tasks before their memory runs out, and the accepted work still finishes.

With the lowest `memory_bytes`, a node has room for a few thousand small tasks, whatever its process uses.
"""

import asyncio
import contextlib
import time
from collections import Counter

import pytest

from bench.backlog import gauge
from bench.observers import observer_node
from taskquorum import Agent, StorageFullError, Task
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread, fleet_of, sibling
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster

SMALL = f"memory_bytes = {160 << 20}\n"
NOTES = {f"note-{number}": "n" * 250 for number in range(16)}
"""Labels that make a task take about 5 kB. Children inherit them."""


@pytest.fixture
def small():
    with Cluster(1, settings=SMALL) as cluster:
        yield cluster


def fill(node):
    """Submits tasks that no agent runs until the node refuses one. Returns their ids and the refusal."""
    ids = []
    for _ in range(2_000):
        answer = node.call("POST", "/tasks/distributed", {"task_type": "untaken", "labels": NOTES})
        if answer.status != 202:
            return ids, answer
        ids.append(answer.body["id"])
    pytest.fail("the node accepted every task")


def cancel_untaken(node):
    body = {"action": "cancel", "filter": {"task_type": "untaken"}, "limit": 1_000}
    until(lambda: not node.call("POST", "/tasks/bulk", body).body["more"], "all tasks are cancelled")


def accepts(node):
    return node.call("POST", "/tasks/distributed", {"task_type": "other"}).status == 202


def counts(node):
    return node.call("GET", "/cluster/status").body["tasks"]


def severity(node):
    alerts = node.call("GET", "/cluster/status").body["alerts"]
    return next((alert["severity"] for alert in alerts if alert["name"] == "memory_full"), None)


def awaits_memory(node, task_id):
    return "memory" in node.call("GET", f"/tasks/{task_id}/explain").body["why"]


def overfill(node):
    """Uses up the reserve too."""
    children = [{"name": f"part-{number}", "task_type": "untaken"} for number in range(1_000)]
    assert node.call("POST", "/tasks/distributed", {"task_type": "whole", "labels": NOTES, "tasks": children}).status == 202
    until(lambda: severity(node) == "critical", "the node is full")


@pytest.mark.slow
def test_a_full_node_refuses_submits_until_the_backlog_has_shrunk(small):
    node = small.leader()
    ids, refused = fill(node)
    assert (refused.status, refused.body["code"]) == (507, "memory_full")
    assert "memory" in refused.body["detail"]
    assert int(refused.headers["retry-after"]) > 0
    assert counts(node)["ready"] == len(ids) > 300
    until(lambda: severity(node) == "critical", "the alert is critical")

    node.kill()
    small.restart(node)
    assert node.call("POST", "/tasks/distributed", [{"task_type": "untaken", "labels": NOTES}] * 50).status == 507

    cancel_untaken(node)
    assert node.call("DELETE", f"/tasks/distributed/{ids[0]}").status < 300
    until(lambda: accepts(node), "submits succeed again")


@pytest.mark.slow
def test_every_node_refuses_what_the_smallest_voter_has_no_room_for():
    cluster = Cluster(3)
    smallest = cluster.nodes["node-2"]
    smallest.command += ["--memory-bytes", str(160 << 20)]
    with cluster:
        observer = observer_node(cluster, "observer-1")
        observer.start()
        try:
            cluster.wait_ready(observer)
            fill(smallest)
            for node in (cluster.nodes["node-1"], cluster.nodes["node-3"], observer):
                until(lambda node=node: not accepts(node), f"{node.name} refuses submits")
                _, refused = fill(node)
                assert "another node" in refused.body["detail"]
            smallest.kill()
            until(lambda: accepts(cluster.nodes["node-1"]), "a node that is down limits nothing")
        finally:
            observer.kill()


async def test_running_tasks_finish_on_a_full_node(small):
    async def child(ctx, data):
        return data + 1

    async def parent(ctx, data):
        signalled = await ctx.wait_for_signal("go")
        answered = await ctx.ask("How much?", schema={})
        stepped = await ctx.step("double", lambda: 2 * answered)
        return await ctx.call(fleet.task("child", signalled + stepped))

    async with fleet_of(small, parent, child) as fleet:
        client = fleet.client
        task = await client.submit(fleet.task("parent"))
        await asyncio.to_thread(fill, small.leader())
        with pytest.raises(StorageFullError, match="memory"):
            await client.submit_many([fleet.task("child", 0, labels=NOTES)] * 50)
        await client.signal("go", 1, task_id=task.id)
        async with asyncio.timeout(TIMEOUT_S):
            while "How much?" not in str(questions := (await client.get(task.id)).questions):
                await asyncio.sleep(0.05)
        await client.give_input(task.id, 20, question=questions[0]["id"])
        await client.kv_put("note", 1)
        assert (await client.wait(task.id, timeout_s=TIMEOUT_S)).result == 42


async def run_watching(node, client, ids):
    """Waits for the tasks. Returns their states, the largest backlog as a share of the capacity, and whether any was delayed."""
    waiting = asyncio.ensure_future(asyncio.gather(*(client.wait(task_id, timeout_s=4 * TIMEOUT_S) for task_id in ids)))
    largest = 0
    was_delayed = False
    while not waiting.done():
        largest = max(largest, await asyncio.to_thread(gauge, node, "backlog_bytes"))
        was_delayed |= (await client.cluster_status())["tasks"]["delayed"] > 0
        await asyncio.wait([waiting], timeout=0.05)
    return waiting.result(), largest / gauge(node, "backlog_capacity_bytes"), was_delayed


@pytest.mark.slow
async def test_a_tree_of_calls_that_does_not_fit_finishes_on_two_slots(small):
    """Level by level, the tree would take three times the capacity."""

    async def count(ctx, depth):
        if depth == 0:
            return 1
        return sum(await ctx.gather([fleet.task("count", depth - 1) for _ in range(12)]))

    async with fleet_of(small, count, slots=2) as fleet:
        task = await fleet.client.submit(fleet.task("count", 3, labels=NOTES, retry={"max_attempts": 1}))
        [done], share, was_delayed = await run_watching(small.leader(), fleet.client, [task.id])
    assert (done.status, done.result) == ("completed", 12**3)
    assert was_delayed
    assert share < 1.6


@pytest.mark.parametrize("style", ["async", "plain", "unawaited"])
@pytest.mark.slow
async def test_parents_that_expand_wait_without_using_up_attempts(small, style):
    done = []
    runs = Counter()

    def leaf(ctx, data):
        done.append(data)

    def children(number):
        runs[number] += 1
        return [fleet.task("leaf", (number, position)) for position in range(20)]

    async def async_parent(ctx, number):
        await ctx.expand(children(number))

    def plain_parent(ctx, number):
        ctx.expand(children(number))

    async def forgetful_parent(ctx, number):
        ctx.expand(children(number))

    parent = {"async": async_parent, "plain": plain_parent, "unawaited": forgetful_parent}[style]
    async with fleet_of(small, parent, slots=2) as fleet:
        options = {"labels": NOTES, "retry": {"max_attempts": 2, "backoff_ms": 1}}
        tasks = await fleet.client.submit_many([fleet.task(parent.__name__, number, **options) for number in range(60)])
        await asyncio.to_thread(until, lambda: counts(small.leader())["delayed"], "a parent waits for memory")
        leaves = Agent(small.servers, slots=8, drain_grace_s=0)
        leaves.add(f"{fleet.prefix}leaf", leaf)
        with agent_in_thread(leaves):
            states, share, _ = await run_watching(small.leader(), fleet.client, [task.id for task in tasks])
    assert [state.status for state in states] == ["completed"] * 60
    assert sorted(map(tuple, done)) == [(number, position) for number in range(60) for position in range(20)]
    assert share < 1.8
    assert max(runs.values()) <= 4
    assert runs.total() <= 2.2 * 60


@pytest.mark.slow
async def test_a_job_that_waits_for_a_person_does_not_stall_the_others(small):
    async def leaf(ctx, asks):
        return await ctx.ask("Go on?") if asks else 1

    async def job(ctx, asks):
        await ctx.wait_for_signal("go")
        return sum(await ctx.gather([fleet.task("leaf", asks and position == 0) for position in range(20)]))

    async with fleet_of(small, leaf, job) as fleet:
        tasks = [await fleet.client.submit(fleet.task("job", number == 0, labels=NOTES)) for number in range(4)]
        await asyncio.to_thread(overfill, small.leader())
        for task in tasks:
            await fleet.client.signal("go", 1, task_id=task.id)
        assert [(await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)).result for task in tasks[1:]] == [20] * 3


async def block_memory(small, fleet):
    """Uses up the reserve, and lets two jobs whose children nobody runs exceed it. Other parents must then wait."""
    jobs = [await fleet.client.submit(fleet.task("hoard", labels=NOTES)) for _ in range(2)]
    await asyncio.to_thread(overfill, small.leader())
    for job in jobs:
        await fleet.client.signal("go", 1, task_id=job.id)
        await fleet.reaches(job.id, "waiting")


async def hoard(ctx, data):
    await ctx.wait_for_signal("go")
    await ctx.gather([Task("untaken") for _ in range(200)])


async def echo(ctx, data):
    return data


async def call_later(ctx, lock):
    async with ctx.lock(lock) if lock else contextlib.nullcontext():
        await ctx.wait_for_signal("go")
        return await ctx.call(sibling(ctx, "echo", "done"))


async def test_a_waiting_parent_is_explained_and_woken_after_a_restart(small):
    async with fleet_of(small, hoard, echo, call_later) as fleet:
        task = await fleet.client.submit(fleet.task("call_later"))
        await block_memory(small, fleet)
        await fleet.client.signal("go", 1, task_id=task.id)
        await fleet.reaches(task.id, "delayed")
        assert "memory" in (await fleet.client.explain(task.id))["why"]
        node = small.leader()
        node.kill()
        node.command += ["--memory-bytes", str(2 << 30)]
        await asyncio.to_thread(small.restart, node)
        assert (await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)).result == "done"


async def test_a_parent_that_holds_something_does_not_wait_behind_other_jobs(small):
    holds = [{"writes": ["repo/*"]}, {"concurrency": {"key": "repo", "max": 1}}, {"data": "lock"}]
    async with fleet_of(small, hoard, echo, call_later) as fleet:
        tasks = [await fleet.client.submit(fleet.task("call_later", **hold)) for hold in holds]
        await block_memory(small, fleet)
        for task in tasks:
            await fleet.client.signal("go", 1, task_id=task.id)
        assert [(await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)).result for task in tasks] == ["done"] * 3


async def test_a_later_expansion_waits_in_its_slot(small):
    runs = []
    has_expanded = asyncio.Event()
    is_full = asyncio.Event()

    async def crawl(ctx, data):
        runs.append(ctx.fence)
        await ctx.expand([sibling(ctx, "echo", 1, name="first")])
        has_expanded.set()
        await is_full.wait()
        await ctx.expand([sibling(ctx, "echo", 2, name="second")])

    async with fleet_of(small, hoard, echo, crawl) as fleet:
        task = await fleet.client.submit(fleet.task("crawl", retry={"max_attempts": 1}))
        await asyncio.wait_for(has_expanded.wait(), TIMEOUT_S)
        await block_memory(small, fleet)
        is_full.set()
        await asyncio.to_thread(until, lambda: awaits_memory(small.leader(), task.id), "the parent waits for memory")
        await asyncio.to_thread(cancel_untaken, small.leader())
        state = await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)
    assert (state.result, len(runs)) == ({"first": 1, "second": 2}, 1)


async def test_a_plan_waits_for_memory_and_is_paid_for_once(small):
    plans = []
    is_full = asyncio.Event()

    async def make_plan():
        await is_full.wait()
        plans.append({"tasks": [{"name": "only", "task_type": f"{fleet.prefix}echo", "task_data": 1}]})
        return plans[-1]

    async def planner(ctx, data):
        return await ctx.step("plan", make_plan)

    async with fleet_of(small, hoard, echo, planner) as fleet:
        job = await fleet.client.submit(Task("job").planned_by(fleet.task("planner")))
        await block_memory(small, fleet)
        [planning] = [task async for task in fleet.client.search(task_type=f"{fleet.prefix}planner")]
        is_full.set()
        await asyncio.to_thread(until, lambda: awaits_memory(small.leader(), planning.id), "the planner waits for memory")
        await asyncio.to_thread(cancel_untaken, small.leader())
        state = await fleet.client.wait(job.id, timeout_s=TIMEOUT_S)
    assert (state.result, len(plans)) == ({"only": 1}, 1)


@pytest.mark.parametrize("identity", [{"idempotency_key": "once"}, {"id": "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"}])
def test_a_repeated_submit_gets_its_original_answer(small, identity):
    node = small.leader()
    task = {"task_type": "other", **identity}
    first = node.call("POST", "/tasks/distributed", task).body["id"]
    overfill(node)
    assert node.call("POST", "/tasks/distributed", task).body["id"] == first
    assert first in str(node.call("POST", "/tasks/distributed", [task]).body)
    assert node.call("POST", "/tasks/distributed", [task, {"task_type": "other"}]).status == 507
    assert node.call("POST", "/tasks/distributed", {"task_type": "other", "idempotency_key": "new"}).status == 507


async def test_a_function_that_may_run_only_once_gets_the_error(small):
    runs = []

    async def parent(ctx, number):
        runs.append(number)
        await ctx.expand([Task("untaken") for _ in range(100)])

    async with fleet_of(small, parent, slots=1) as fleet:
        options = {"labels": NOTES, "retry": {"max_attempts": 1}}
        tasks = await fleet.client.submit_many([fleet.task("parent", number, **options) for number in range(30)])
        last = await fleet.client.wait(tasks[-1].id, timeout_s=TIMEOUT_S)
    assert last.status == "failed"
    assert "memory" in last.error["message"]
    assert sorted(runs) == list(range(30))


def test_a_due_schedule_waits_for_memory(small):
    node = small.leader()
    overfill(node)
    assert node.call("PUT", "/schedules/tick", {"every_ms": 1_000, "task": {"task_type": "tick"}}).status == 201

    def runs():
        return node.call("GET", "/tasks/distributed?task_type=tick").body["items"]

    time.sleep(2.5)
    assert runs() == []
    cancel_untaken(node)
    until(runs, "the schedule fires")
