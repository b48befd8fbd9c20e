"""Tests tasks without steps on mixed versions: old agents on new nodes, new agents on old nodes, and a rolling upgrade."""

import re

import pytest

from taskquorum import Client, Dag, Task
from taskquorum.common.protocol import MACHINE_VERSION_FLOOR
from tests.compatibility.versions import (
    CURRENT,
    agent_of,
    assert_replicas_agree,
    cluster_of,
    machine_version,
    upgrade,
    wait_for_current_machine_version,
)
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until
from tools.earlier_versions import PREVIOUS

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility]
RETRY = {"backoff_ms": 10}


def work(cluster: Cluster, rounds: int = 1) -> None:
    """Runs single tasks, a graph with inputs, a task that resumes from its checkpoint, and one that asks questions."""
    with Client([node.url for node in cluster.nodes.values()]) as client:
        for number in range(rounds):
            assert client.submit(Task("double", number), wait=True, timeout_s=30).result == 2 * number
        graph = Dag(
            [Task("double", 1, name="a"), Task("double", 2, name="b"), Task("plain", "x", name="c", dependencies=["a", "b"])]
        )
        parent = client.submit(graph)
        ended = client.wait(parent.tasks["c"], timeout_s=30)
        assert ended.result == {"inputs": [2, 4], "data": "x"}
        resumed = client.submit(Task("resumes", retry=RETRY), wait=True, timeout_s=30)
        assert resumed.result == {"at": 3}
        asking = client.submit(Task("asks"))
        for _ in range(2):
            state = client.wait(asking.id, until="input_required", timeout_s=30)
            assert state.status == "input_required", state.error
            client.give_input(asking.id, f"yes to {state['waits_for']['prompt']}", question=state.questions[0]["id"])
        assert client.wait(asking.id, timeout_s=30).result == ["yes to First?", "yes to Second?"]


def named_as_earlier(node: Node) -> list[str]:
    alerts = {alert["name"]: alert["summary"] for alert in node.call("GET", "/cluster/status").body["alerts"]}
    return re.findall(r"(node-\d) runs an earlier release", alerts.get("upgrade_unfinished", ""))


def test_earlier_agents_work_for_this_version() -> None:
    with cluster_of(CURRENT) as cluster, agent_of(PREVIOUS, "worker.py", cluster, "earlier"):
        work(cluster, 20)


def test_agents_of_this_version_work_for_earlier_nodes() -> None:
    with cluster_of(PREVIOUS) as cluster, agent_of(CURRENT, "worker.py", cluster, "current"):
        work(cluster, 20)


def test_a_cluster_is_upgraded_node_by_node() -> None:
    with (
        cluster_of(PREVIOUS, nodes=3) as cluster,
        agent_of(PREVIOUS, "worker.py", cluster, "earlier"),
        agent_of(CURRENT, "worker.py", cluster, "current"),
    ):
        work(cluster, 10)
        earlier = list(cluster.nodes)
        for node in cluster.nodes.values():
            assert machine_version(cluster) == MACHINE_VERSION_FLOOR, (
                "the version must not rise while an earlier node is a member"
            )
            upgrade(cluster, node)
            earlier.remove(node.name)
            until(lambda node=node: named_as_earlier(node) == earlier, f"the alert names {earlier}", 60)
            work(cluster, 10)
            assert_replicas_agree(cluster)
        wait_for_current_machine_version(cluster)
        work(cluster, 10)
        assert_replicas_agree(cluster)
