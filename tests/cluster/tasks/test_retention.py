"""Tests that retention deletes nothing that a run still needs, with no option set."""

import shutil

import pytest

from taskquorum import Agent, Client, Dag, Task, TaskFailed
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.later import restart_later, retention_runs
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
DAY_S = 86_400


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setenv("TASKQUORUM_ALLOW_SKIP_TIME", "1")
    with Cluster(1) as cluster:
        yield cluster


def worker(cluster, runs):
    agent = Agent(cluster.servers, slots=4, drain_grace_s=0)

    @agent.task
    async def draft(ctx, depth):
        runs.append("draft")
        await ctx.step("write", lambda: ctx.add_cost(tokens=100))
        return await ctx.call(Task("draft", depth - 1)) if depth else "text"

    @agent.task
    async def publish(ctx, _):
        await ctx.wait_for_signal("go")
        runs.append("publish")
        if runs.count("publish") == 1:
            raise TaskFailed("down", "The site is down.", retryable=False)

    @agent.task
    async def watch(ctx, _):
        if ctx.checkpoint is None:
            await ctx.call(Task("draft", 2))
            await ctx.save_checkpoint("forgotten", forget_steps=True)
        await ctx.call(Task("draft", 0))
        await ctx.wait_for_signal("never")

    return agent_in_thread(agent)


def is_gone(cluster, task_id):
    return retention_runs(cluster) and cluster.leader().call("GET", f"/tasks/distributed/{task_id}").status == 404


def test_children_stay_with_their_run_and_its_cost_never_shrinks(cluster):
    runs = []
    with Client(cluster.servers) as client, worker(cluster, runs):
        graph = client.submit(Dag([Task("draft", 1, name="draft"), Task("publish", dependencies=["draft"])])).id
        endless = client.submit(Task("watch")).id
        until(lambda: len(client.list(status="input_required").items) == 2, "both wait")
        witness = client.submit(Task("draft", 0), wait=True).id
        costs = [client.cost(task_id)["total"] for task_id in (graph, endless)]
        assert costs == [{"tokens": 200}, {"tokens": 400}]

        restart_later(cluster, 8 * DAY_S)
        client.signal("go")
        assert client.wait(graph, timeout_s=60).status == "failed"
        until(lambda: is_gone(cluster, witness), "retention has run", 60)
        assert [client.cost(task_id)["total"] for task_id in (graph, endless)] == costs
        assert [client.cost(task_id)["tasks"] for task_id in (graph, endless)] == [4, 2]
        client.retry(graph)
        assert (client.wait(graph, timeout_s=60).status, runs.count("publish")) == ("completed", 2)
        assert client.cost(graph)["total"] == costs[0]

        restart_later(cluster, 16 * DAY_S)
        until(lambda: is_gone(cluster, graph), "the graph has expired", 60)
        assert sorted(task["task_type"] for task in client.list().items) == ["draft", "watch"]


def test_a_large_run_costs_neither_others_nor_itself_their_results(cluster):
    agent = Agent(cluster.servers, slots=4, drain_grace_s=0)
    agent.add("echo", lambda ctx, data: data)

    @agent.task
    async def survey(ctx, _):
        results = await ctx.gather(Task("echo", number) for number in range(30))
        await ctx.wait_for_signal("go")
        return sum(results)

    with Client(cluster.servers) as client, agent_in_thread(agent):
        client.put_document("settings", "", {"retention": {"tasks_max": 10}})
        run = client.submit(Task("survey")).id
        until(lambda: client.get(run).status == "input_required", "the run waits")
        others = [client.submit(Task("echo", number), wait=True).id for number in range(11)]
        until(lambda: is_gone(cluster, others[0]), "retention has run", 60)
        assert ([client.get(task_id).result for task_id in others[1:]], client.cost(run)["tasks"]) == (list(range(1, 11)), 31)
        client.signal("go")
        until(lambda: retention_runs(cluster) and client.cost(run)["tasks"] == 1, "the children are deleted", 60)
        assert client.get(run).result == 435


def test_an_idempotency_key_lasts_for_a_day_after_its_task_has_ended(cluster):
    def submit(key):
        return client.submit(Task("refund"), idempotency_key=key).id

    def wait_for_pass():
        """A key without a task expires by its age, which shows that retention has looked at the older ones."""
        body = {"then": [{"put": {"key": "witness", "value": 1}}]}
        node = cluster.leader()
        revision = node.call("POST", "/txn", body, Idempotency_Key="witness").body["revision"]
        assert node.call("POST", "/cluster/skip-time", {"skip_ms": 25 * 3_600_000}).status == 200
        until(
            lambda: (
                retention_runs(cluster)
                and node.call("POST", "/txn", body, Idempotency_Key="witness").body["revision"] != revision
            ),
            "retention has run",
            60,
        )

    with Client(cluster.servers) as client:
        first = submit("order-7")
        wait_for_pass()
        assert submit("order-7") == first
        client.cancel(first)
        wait_for_pass()
        assert submit("order-7") == first
        restart_later(cluster, 25 * 3600)
        until(lambda: retention_runs(cluster) and submit("order-7") != first, "the key has expired", 60)


def test_the_default_limit_on_bytes_fits_the_disk(cluster):
    node = cluster.leader()
    disk_bytes = shutil.disk_usage(cluster.directory).total
    assert node.call("GET", "/settings").body["retention"]["tasks_bytes_max"] == min(50 << 30, disk_bytes // 4)
    assert node.call("PUT", "/settings", {"retention": {"tasks_bytes_max": disk_bytes}}).status == 201
    until(lambda: b'"retention_too_large"' in node.call("GET", "/cluster/status").raw, "an alert fires")
