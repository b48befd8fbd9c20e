"""Tests that nodes which have formed separate clusters never pass as one."""

import shutil
import signal

import pytest

from taskquorum import Client
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def run_alone(cluster, node):
    """Starts the node once without `--cluster`, so that it forms a cluster of its own."""
    command = list(node.command)
    at = command.index("--cluster")
    node.command = command[:at] + command[at + 2 :]
    cluster.restart(node)
    node.kill(signal.SIGTERM)
    node.command = command


def wipe(cluster, node):
    node.kill(signal.SIGTERM)
    shutil.rmtree(cluster.data[node.name])


def is_refusing(node):
    answer = node.try_call("GET", "/readyz")
    return answer is not None and answer.body.get("code") == "separate_clusters"


def test_nodes_that_list_each_other_refuse_writes_until_one_cluster_is_left():
    cluster = Cluster(3, timers=QUICK_ELECTIONS)
    first, *others = nodes = list(cluster.nodes.values())
    try:
        for node in nodes:
            run_alone(cluster, node)
        for node in nodes:
            node.start()
        for node in nodes:
            until(lambda node=node: is_refusing(node), f"{node.name} is not ready")
            assert node.call("POST", "/locks/deploy/acquire", {"owner": node.name, "ttl_ms": 60_000}).status == 503
        for node in others:
            wipe(cluster, node)
            node.start()
        cluster.wait_ready(first)
        with Client(first.url) as client:
            assert all(client.add_member(node.name, cluster.raft[node.name], wait_ms=60_000)["done"] for node in others)
        cluster.wait_ready()
    finally:
        cluster.stop()


def test_one_stranger_does_not_stop_the_majority(cluster):
    stranger = cluster.follower()
    wipe(cluster, stranger)
    run_alone(cluster, stranger)
    stranger.start()
    until(lambda: is_refusing(stranger), "the stranger is not ready")
    with Client(cluster.servers) as client:
        client.kv_put("key", 1)
    assert [node.ready() for node in cluster.nodes.values()] == [node is not stranger for node in cluster.nodes.values()]
