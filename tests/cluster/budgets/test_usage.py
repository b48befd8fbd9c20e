"""Tests the metrics and today's totals by tenant, task type and model, across a change of leader and restarts."""

import signal
import time
from collections import Counter
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

from taskquorum import Client, Task
from taskquorum.cli.application import app
from tests.support.by_hand import HandAgent
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node

# The timeout includes the fixture `one_day`, which can wait for two minutes.
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MODEL = 'odd "model"\\\n1'
DAY_S = 86_400


@pytest.fixture(autouse=True)
def one_day() -> None:
    """The totals start again at midnight UTC, so a test that could run across it waits for the new day."""
    if (left_s := DAY_S - time.time() % DAY_S) < 120:
        time.sleep(left_s + 1)


def exported(nodes: list[Node], name: str, by: str, **labels: str) -> dict[str, float]:
    """Returns the metric's nonzero sums over all nodes, like `sum by (...)`."""
    sums: Counter[str] = Counter()
    for node in nodes:
        for family in text_string_to_metric_families(node.call("GET", "/metrics").raw.decode()):
            for sample in family.samples:
                if sample.name == f"taskquorum_{name}" and labels.items() <= sample.labels.items():
                    sums[sample.labels[by]] += sample.value
    return dict(+sums)


def today(node: Node, tenant: str = "default") -> Any:
    with Client(node.url) as client:
        return client.usage(tenant=tenant)


def run_one(node: Node, name: str) -> None:
    """Runs a task that pays for a model call, fails once, sends the same step again and completes with a cost of its own."""
    agent = HandAgent(node, name, ["chat"], labels={"taskquorum.steps": "true", "taskquorum.journal": "true"})
    with Client(node.url) as client:
        client.submit(Task("chat"))
    notes = {"model": MODEL, "duration_ms": 1500, "retries": 2}
    step = {"name": "ask", "kind": "step", "cost": {"tokens": 100, "money": 250_000}, "notes": notes}
    first = agent.take()[0]
    agent.report(first, "steps", steps=[step])
    agent.report(first, "fail", error={"code": "busy", "message": "", "retryable": True, "retry_after_ms": 1})
    second = agent.take()[0]
    agent.report(second, "steps", steps=[step])
    for _ in range(2):
        agent.report(second, "complete", result=1, cost={"tokens": 7})
    assert node.call("DELETE", f"/agents/{name}").status < 300


@pytest.mark.slow
def test_everything_is_counted_once_across_nodes_replays_and_leaders() -> None:
    with Cluster(3, timers=QUICK_ELECTIONS) as cluster:
        nodes, old_leader = list(cluster.nodes.values()), cluster.leader()
        run_one(cluster.follower(), "first")
        before = [today(node) for node in nodes]
        assert before[0] == before[1] == before[2]
        assert exported(nodes, "task_outcomes_total", "status", task_type="chat") == {"completed": 1}
        assert exported(nodes, "task_cost_total", "model", unit="tokens") == {MODEL: 100, "": 7}
        assert exported(nodes, "task_cost_total", "tenant", unit="money") == {"default": 0.25}
        for name, value in {
            "task_retries_total": 1, "task_duration_seconds_count": 1, "task_run_seconds_count": 2, "task_wait_seconds_count": 2,
            "steps_total": 1, "step_retries_total": 2, "step_duration_seconds_total": 1.5,
        }.items():  # fmt: skip
            assert exported(nodes, name, "task_type") == {"chat": value}, name

        survivors = exported([node for node in nodes if node is not old_leader], "task_cost_total", "unit")
        old_leader.kill()
        cluster.restart(old_leader)
        replayed = today(old_leader)
        assert replayed["total"]["completed"] in ((1,) if replayed["complete"] else (0, 1))
        assert exported(nodes, "task_cost_total", "unit") == survivors, "neither the replay nor the new leader counts again"

        other = next(node for node in nodes if node is not old_leader)
        run_one(other, "second")
        other.kill(signal.SIGTERM)
        other.wait_ended()
        cluster.restart(other)
        usage = today(other)
        assert usage["complete"]
        assert (usage["total"]["completed"], usage["total"]["retries"]) == (2, 2)
        assert usage["total"]["cost"] == {"tokens": 214, "money": 500_000}
        cost = {"tokens": 200, "money": 500_000}
        assert usage["models"] == [
            {"model": MODEL, "calls": 2, "failed": 0, "retries": 4, "mean_duration_ms": 1500, "cost": cost}
        ]
        printed = CliRunner().invoke(app, ["usage", "--server", other.url]).stdout.splitlines()
        assert [line.split("\t")[:5] for line in printed] == [["chat", "2", "0", "0", "2"], ["(total)", "2", "0", "0", "2"]]


def test_a_tenant_with_many_task_types_leaves_room_for_another_and_lost_totals_are_admitted() -> None:
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        node = cluster.leader()
        for task in [*(Task(f"type{number}", tenant="many") for number in range(60)), Task("late", tenant="few")]:
            client.cancel(client.submit(task).id)
        many = exported([node], "task_outcomes_total", "task_type", tenant="many")
        assert (len(many), many["(other)"], sum(many.values())) == (51, 10, 60)
        assert exported([node], "task_outcomes_total", "task_type", tenant="few") == {"late": 1}
        assert (today(node, "many")["total"]["cancelled"], today(node, "many")["complete"]) == (60, True)

        node.kill(signal.SIGTERM)
        node.wait_ended()
        (cluster.data["node-1"] / "usage.json").write_text('{"day": ')
        cluster.restart(node)
        assert (today(node, "many")["total"]["cancelled"], today(node, "many")["complete"]) == (0, False)
