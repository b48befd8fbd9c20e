"""Tests that a node with a forgotten security setting neither reveals nor changes a cluster's data."""

import contextlib
import json
import signal
import subprocess
import sys

import pytest

from bench.observers import observer_node
from tests.support.cluster import PEER_SECRET, QUICK_ELECTIONS, Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4
TOKEN = {"TASKQUORUM_ADMIN_TOKEN": ADMIN}
NO_SECRET = {"TASKQUORUM_PEER_SECRET": ""}
MISTAKES = {
    "no token": ({}, "--admin-token-file"),
    "no secret": (TOKEN | NO_SECRET, "--peer-secret-file"),
    "another secret": (TOKEN | {"TASKQUORUM_PEER_SECRET": "x" * 32}, "--peer-secret-file"),
    "nothing": (NO_SECRET, "--admin-token-file"),
}


def cluster_with(environment, nodes=3):
    cluster = Cluster(nodes, settings="[alerts]\nclear_s = 0\n", timers=QUICK_ELECTIONS)
    for node in cluster.nodes.values():
        node.environment = dict(environment)
        node.token = ADMIN
    return cluster


def restart(cluster, node, environment):
    node.kill(signal.SIGTERM)
    node.environment = dict(environment)
    cluster.restart(node)


def demands(cluster, node):
    with contextlib.suppress(FileNotFoundError):
        stored = json.loads((cluster.data[node.name] / "demands.json").read_text())
        return {name for name in ("access_control", "proof", "is_turned_off") if stored[name]}


def all_demand(cluster, *expected):
    until(lambda: all(demands(cluster, node) == set(expected) for node in cluster.nodes.values()), f"all nodes demand {expected}")


def alert(node):
    alerts = node.call("GET", "/cluster/status").body["alerts"]
    return next((one for one in alerts if one["name"] == "cluster_open"), None)


def command(*arguments):
    return subprocess.run([sys.executable, "-m", "taskquorum", *arguments], capture_output=True, text=True, check=True).stdout


def assert_is_shut_out(cluster, node, advice):
    """The secret is written while the node is away, so it can have it only from the cluster."""
    leader = cluster.leader()
    assert leader.call("PUT", "/state/card", {"value": "the number"}).status < 300
    logged_bytes = node.log.stat().st_size if node.log.exists() else 0
    node.start()
    until(lambda: advice.encode() in node.log.read_bytes()[logged_bytes:], "the node says what to set")
    read = node.try_call("GET", "/state/card?consistency=local")
    written = node.try_call("PUT", "/state/card", {"value": "changed"})
    assert [answer.status for answer in (read, written) if answer and answer.status < 300] == []
    assert leader.call("GET", "/state/card").body["value"] == "the number"
    assert leader.call("DELETE", "/state/card").status < 300


def test_a_voter_or_observer_that_lacks_a_setting_is_shut_out():
    with cluster_with(TOKEN) as cluster:
        all_demand(cluster, "access_control", "proof")
        voter = next(node for node in cluster.nodes.values() if node is not cluster.leader())
        for number, (environment, advice) in enumerate(MISTAKES.values()):
            observer = observer_node(cluster, f"observer-{number}")
            for node in (voter, observer):
                if node.alive:
                    node.kill()
                node.environment = dict(environment)
                node.token = ADMIN
                try:
                    assert_is_shut_out(cluster, node, advice)
                finally:
                    node.is_stopped = True
                    if node.alive:
                        node.kill()
        voter.environment = dict(TOKEN)
        cluster.restart(voter)


def test_a_new_cluster_does_not_form_without_a_proof():
    cluster = cluster_with(TOKEN | NO_SECRET)
    try:
        for node in cluster.nodes.values():
            node.start()
        for node in cluster.nodes.values():
            until(lambda node=node: "--peer-secret-file" in node.log.read_text(), "the node says what to set")
        assert not any(node.ready() for node in cluster.nodes.values())
    finally:
        cluster.stop()


@pytest.mark.slow
def test_an_open_cluster_is_closed_and_opened_again_one_node_at_a_time():
    with cluster_with(NO_SECRET) as cluster:
        nodes = list(cluster.nodes.values())
        for node in nodes:
            restart(cluster, node, TOKEN | NO_SECRET)
        all_demand(cluster, "access_control")
        assert until(lambda: alert(nodes[0]), "the alert fires")["severity"] == "critical"
        for node in nodes:
            restart(cluster, node, TOKEN)
        all_demand(cluster, "access_control", "proof")
        until(lambda: not alert(nodes[0]), "the alert clears")

        command("--token", ADMIN, "cluster", "access-control", "off", "--server", cluster.servers)
        all_demand(cluster, "is_turned_off")
        for node in nodes:
            restart(cluster, node, NO_SECRET)
            node.token = ""
        all_demand(cluster)
        assert nodes[0].call("PUT", "/state/open", {"value": 1}).status == 201


@pytest.mark.slow
def test_replacing_the_secret_on_one_node_at_a_time_splits_nothing(tmp_path):
    cluster = cluster_with(TOKEN)
    for node in cluster.nodes.values():
        (tmp_path / node.name).write_text(PEER_SECRET)
        node.command += ["--peer-secret-file", str(tmp_path / node.name)]
    with cluster:
        all_demand(cluster, "access_control", "proof")
        last = observer_node(cluster, "observer-0")
        (tmp_path / last.name).write_text(PEER_SECRET)
        last.command += ["--peer-secret-file", str(tmp_path / last.name)]
        last.environment, last.token = dict(TOKEN), ADMIN
        voters = list(cluster.nodes.values())
        cluster.nodes[last.name] = last
        cluster.restart(last)
        for node in (*voters, last):
            (tmp_path / node.name).write_text("\ufeffthe-new-secret-" + "1" * 32 + "\r\n")
            node.process.send_signal(signal.SIGHUP)
            until(lambda node=node: "reloaded" in node.log.read_text(), "the node has reloaded the file")
            assert [one.call("PUT", "/state/key", {"value": 1}).status < 300 for one in cluster.nodes.values()] == [True] * 4
        for node in cluster.nodes.values():
            until(lambda node=node: "no longer accepted" in node.log.read_text(), f"{node.name} has dropped the old secret")
            assert "cannot prove" not in node.log.read_text()
        cluster.nodes.pop(last.name).kill()
        observer = observer_node(cluster, "observer-1")
        (tmp_path / "old").write_text(PEER_SECRET)
        observer.command += ["--peer-secret-file", str(tmp_path / "old")]
        observer.environment = dict(TOKEN)
        observer.token = ADMIN
        try:
            assert_is_shut_out(cluster, observer, "--peer-secret-file")
        finally:
            observer.kill()


def test_access_is_recovered_after_every_token_was_lost(tmp_path):
    with cluster_with(TOKEN, nodes=1) as cluster:
        all_demand(cluster, "access_control", "proof")
        node = cluster.leader()
        assert node.call("PUT", "/state/key", {"value": 1}).status == 201
        node.token = command("token", "recover", str(tmp_path / "token")).strip()
        restart(cluster, node, {"TASKQUORUM_ADMIN_TOKEN_FILE": str(tmp_path / "token")})
        assert node.call("GET", "/state/key").body["value"] == 1
        assert (tmp_path / "token").stat().st_mode & 0o077 == 0


def test_access_control_stays_on_while_a_member_would_miss_the_change():
    with cluster_with(TOKEN) as cluster:
        all_demand(cluster, "access_control", "proof")
        absent = cluster.follower()
        absent.kill()
        until(lambda: b'"status":"down"' in cluster.leader().call("GET", "/cluster/status").raw, "the node counts as down")
        refusal = cluster.leader().call("POST", "/cluster/access-control", {"required": False}).body
        assert (refusal["code"], absent.name in refusal["detail"]) == ("members_absent", True)
        assert cluster.leader().call("POST", "/tokens", {"scopes": ["metrics"]}).body["field"] == "/tenant"
