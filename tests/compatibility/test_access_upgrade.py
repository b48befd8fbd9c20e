"""Tests that a cluster with access control closes itself during the upgrade, and that its tokens keep their rights."""

import signal

import pytest

from tests.compatibility.versions import cluster_of, wait_for_current_machine_version
from tests.support.waiting import until
from tools.earlier_versions import PREVIOUS

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility]

ADMIN = "0123456789abcdef" * 4
TOKEN = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}
NO_SECRET = {"TASKQUORUM_PEER_SECRET": ""}


def restart(cluster, node, environment):
    node.kill(signal.SIGTERM)
    node.environment = dict(environment)
    cluster.restart(node)
    assert cluster.leader().call("PUT", "/state/written", {"value": node.name}).status < 300


def alerts(cluster):
    return {one["name"]: one for one in cluster.leader().call("GET", "/cluster/status").body["alerts"]}


def create_reader(cluster):
    return cluster.leader().call("POST", "/tokens", {"scopes": ["read"], "tenant": "*"}).body


def read_log(cluster, token):
    return cluster.leader().call("GET", "/cluster/raft-log", Authorization=f"Bearer {token['token']}").status


def test_an_upgraded_cluster_alerts_until_it_is_closed_and_its_tokens_are_replaced():
    cluster = cluster_of(PREVIOUS, 3, settings="[alerts]\nclear_s = 0\n")
    for node in cluster.nodes.values():
        node.environment |= TOKEN | NO_SECRET
        node.token = ADMIN
    with cluster:
        earlier = create_reader(cluster)
        for node in cluster.nodes.values():
            restart(cluster, node, TOKEN | NO_SECRET)
        wait_for_current_machine_version(cluster)
        until(lambda: {"cluster_open", "tokens_read_log"} <= alerts(cluster).keys(), "both alerts fire", 60)
        assert alerts(cluster)["cluster_open"]["severity"] == "critical"
        assert earlier["id"] in alerts(cluster)["tokens_read_log"]["summary"]
        assert (read_log(cluster, earlier), read_log(cluster, create_reader(cluster))) == (200, 403)

        for node in cluster.nodes.values():
            restart(cluster, node, TOKEN)
        assert cluster.leader().call("DELETE", f"/tokens/{earlier['id']}").status < 300
        until(lambda: not {"cluster_open", "tokens_read_log"} & alerts(cluster).keys(), "both alerts have ended", 60)
