"""Tests that `explain` names incomplete gangs, agents on which a task has failed, and the usual durations of agents."""

import asyncio
from collections.abc import Iterator

import pytest
from typer.testing import CliRunner

from taskquorum import Agent, Dag, Task
from taskquorum.cli.application import app
from taskquorum.testing import LocalCluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster() as started:
        yield started


def printed(cluster, task_id):
    return CliRunner().invoke(app, ["explain", task_id, "--server", cluster.url]).output


def start(cluster, agent_id, task_type, function):
    agent = Agent(id=agent_id)
    agent.add(task_type, function)
    cluster.start_agent(agent)


def test_a_graph_names_its_incomplete_gang_until_another_task_completes_it(cluster):
    client = cluster.client
    start(cluster, "single", "member", lambda ctx, data: None)  # Its one slot cannot start the gang.
    graph = Dag()
    gang = {"id": "pair", "size": 2}
    graph.add(Task("member", gang=gang), after=[graph.add(Task("member", gang=gang))])
    graph_id = client.submit(graph).id
    expected = "it waits for its child tasks to finish; the gang 'pair' cannot start with only 1 of its 2 tasks ready"
    until(lambda: client.explain(graph_id)["why"] == expected, "the gang is named")
    client.submit(Task("member", gang=gang))
    until(lambda: client.explain(graph_id)["why"] == "it waits for its child tasks to finish", "the gang is complete")


def test_the_gang_of_a_grandchild_is_named(cluster):
    start(cluster, "planner", "plan", lambda ctx, data: ctx.call(Task("member", gang={"id": "inner", "size": 2})))
    graph = Dag()
    graph.add(Task("plan"))
    graph_id = cluster.client.submit(graph).id
    until(lambda: "the gang 'inner'" in cluster.client.explain(graph_id)["why"], "the gang is named")


def test_a_last_attempt_explains_that_it_waits_for_another_agent(cluster):
    async def busy(ctx, seconds):
        await asyncio.sleep(seconds)

    async def broken(ctx, data):
        raise OSError("the disk is full")

    client = cluster.client
    start(cluster, "healthy", "work", busy)
    client.wait(client.submit(Task("work", 0.05)).id, timeout_s=30)
    cluster.wait_for(client.submit(Task("work", 120)).id, "running")
    start(cluster, "broken", "work", broken)
    task_id = client.submit(Task("work", 0, retry={"max_attempts": 3})).id
    until(lambda: "its last attempt waits up to 30 s for another" in client.explain(task_id)["why"], "the wait is explained")
    candidates = {candidate["agent_id"]: candidate for candidate in client.explain(task_id)["candidates"]}
    assert [lack["constraint"] for lack in candidates["broken"]["lacks"]] == ["failed_before"]
    assert "p50_ms" not in candidates["broken"]
    rows = {cells[0]: cells for cells in (line.split("\t") for line in printed(cluster, task_id).splitlines())}
    assert "the task has failed on this agent" in rows["broken"][1]
    assert float(rows["healthy"][-1]) == candidates["healthy"]["p50_ms"] > 0
