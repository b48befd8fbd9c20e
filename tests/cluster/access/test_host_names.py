"""Tests the check of `Host` in a cluster without tokens whose members have names with dots."""

import pytest

from taskquorum import Client
from tests.support.cluster import QUICK_ELECTIONS, Cluster

pytestmark = pytest.mark.cluster

NAME = "127.1"
"""Resolves to 127.0.0.1 without DNS, but a node takes it for a host name."""


def test_nodes_relay_requests_to_each_other_and_refuse_a_foreign_host():
    cluster = Cluster(2, lambda _, port: f"{NAME}:{port}", settings="small = true\ninsecure = true\n", timers=QUICK_ELECTIONS)
    for node in cluster.nodes.values():
        node.command[node.command.index("--http") + 1] = f"{NAME}:{node.http_port}"
    with cluster, Client(cluster.follower().url) as client:
        follower = cluster.follower()
        status = follower.call("GET", "/cluster/status").body
        assert status["access"] == "insecure"
        assert client.read_blob(client.upload_blob(b"relayed to the leader")) == b"relayed to the leader"
        refused = follower.call("GET", "/cluster/backup", Host="shop.example")
        assert (refused.status, refused.body["code"]) == (403, "foreign_host")
