"""This version beside the one in the field: agents of either on nodes of either, and a cluster that is upgraded node by node."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from taskquorum import Client, Dag, Task
from taskquorum.common.process import child_environment
from testkit.cluster import Cluster, Node, until

pytestmark = pytest.mark.cluster
WORKER = Path(__file__).with_name("worker.py")
RETRY = {"backoff_ms": 10}


def _environment(node_or_agent: dict[str, str]) -> dict[str, str]:
    """This version's own path must not stand before the other one's."""
    mine = {name: value for name, value in child_environment().items() if name != "PYTHONPATH"}
    return mine | ({"PYTHONPATH": os.environ["PYTHONPATH"]} if "PYTHONPATH" in os.environ else {}) | node_or_agent


@contextmanager
def agent(cluster: Cluster, name: str, environment: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen([sys.executable, str(WORKER), cluster.servers, name], env=_environment(environment))
    try:
        yield process
    finally:
        process.terminate()
        process.wait(40)


def work(cluster: Cluster, rounds: int = 1) -> None:
    """Single tasks, a graph with inputs, and a task that fails and goes on from its checkpoint: each as it should end."""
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


def version_of(node: Node) -> int:
    """0 for a node that does not say."""
    return int(node.call("GET", "/cluster/status").body.get("machine_version", 0))


def test_agents_in_the_field_work_for_this_version(earlier: dict[str, str]) -> None:
    with Cluster(1) as cluster, agent(cluster, "earlier", earlier):
        work(cluster, 20)


def test_agents_of_this_version_work_for_nodes_in_the_field(earlier: dict[str, str]) -> None:
    cluster = Cluster(1)
    for node in cluster.nodes.values():
        node.environment |= earlier
    with cluster, agent(cluster, "new", {}):
        work(cluster, 20)


def test_a_cluster_is_upgraded_node_by_node(earlier: dict[str, str]) -> None:
    """Nodes compare the hashes of their rows all the while: one that encodes a row in its own way would be fenced."""
    cluster = Cluster(3)
    for node in cluster.nodes.values():
        node.environment |= earlier
    with cluster, agent(cluster, "earlier", earlier), agent(cluster, "new", {}):
        work(cluster, 10)
        before = 4
        for node in cluster.nodes.values():
            node.kill(15)
            node.environment = {}
            cluster.restart(node)
            work(cluster, 10)
            status = cluster.leader().call("GET", "/cluster/status").body
            assert not status["fenced"], status
            assert not status["writes_stopped"], status
        until(lambda: version_of(cluster.leader()) > before, "the machine version is raised once all nodes know it")
        work(cluster, 10)
        cluster.leader().call("POST", "/cluster/verify", {}, timeout_s=60)
        assert not cluster.leader().call("GET", "/cluster/status").body["fenced"]
