"""Tests that an empty node uses the cluster's machine version instead of its own, even if the log is still complete."""

import pytest

from taskquorum import Client, Task
from tests.compatibility.versions import (
    CURRENT,
    assert_replicas_agree,
    cluster_of,
    join,
    machine_version,
    node_environment_of,
    upgrade,
    wait_for_current_machine_version,
)
from tests.support.waiting import until
from tools.earlier_versions import PREVIOUS

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility]


def reject_an_automatic_budget(node):
    """Logs a submit that machine version 14 rejects and that version 15 would accept."""
    assert node.call("PUT", "/settings", {"shares": {"budgets": 1}}).status == 201
    assert node.call("PUT", "/budgets/plan", {"each": {"tokens": 1}}).status == 201
    assert node.call("POST", "/tasks/distributed", {"task_type": "reply", "budget": "plan/ann"}).status == 429


def versions_seen(cluster):
    return [node.call("GET", "/cluster/status").body["machine_version"] for node in cluster.nodes.values()]


@pytest.mark.parametrize("is_upgraded", [False, True], ids=["under the previous release", "after the upgrade"])
def test_a_new_node_joins_a_cluster_that_the_previous_release_created(is_upgraded):
    with cluster_of(PREVIOUS) as cluster, Client(cluster.servers) as client:
        first = cluster.leader()
        reject_an_automatic_budget(first)
        if is_upgraded:
            upgrade(cluster, first)
            wait_for_current_machine_version(cluster)
        expected = machine_version(cluster)
        new = join(cluster, "node-2", CURRENT)
        assert client.add_member(new.name, cluster.raft[new.name], wait_ms=60_000)["done"]
        cluster.wait_ready(new)
        assert_replicas_agree(cluster)
        assert versions_seen(cluster) == [expected] * 2


def test_a_node_of_the_previous_release_joins_a_new_cluster_only_after_its_upgrade():
    with cluster_of(CURRENT) as cluster, Client(cluster.servers) as client:
        old = join(cluster, "node-2", PREVIOUS)

        def progress():
            return client.add_member(old.name, cluster.raft[old.name], wait_ms=200)["progress"]

        until(lambda: progress().startswith("waiting for the node to be upgraded"), "the leader has refused the node", 60)
        assert client.submit(Task("reply")).status == "ready"
        upgrade(cluster, old)
        until(lambda: progress() == "voter", "the node has joined", 60)
        assert_replicas_agree(cluster)


@pytest.mark.parametrize("earlier", ["node-1", "node-2"])
def test_empty_nodes_of_both_releases_form_a_cluster_at_the_floor(earlier):
    cluster = cluster_of(CURRENT, 2)
    cluster.nodes[earlier].environment |= node_environment_of(PREVIOUS)
    with cluster:
        reject_an_automatic_budget(cluster.leader())
        assert_replicas_agree(cluster)
        assert versions_seen(cluster) == [14, 14]
