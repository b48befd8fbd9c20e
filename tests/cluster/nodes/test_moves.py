"""Tests that a cluster follows its addresses, and that a copy of a cluster leaves the original alone."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest

from taskquorum import Client
from tests.support.blobs import skip_hours
from tests.support.cluster import LONG_TIMERS, QUICK_ELECTIONS, Cluster, Node
from tests.support.mock_bucket import MockBucket
from tests.support.process import stop_all
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3, timers=QUICK_ELECTIONS) as cluster:
        put(cluster, "before", 1)
        yield cluster


def put(cluster, key, value):
    with Client(cluster.servers) as client:
        client.kv_put(key, value)


def get(node, key):
    with Client(node.url) as client:
        return client.kv_get(key).value


def status(node):
    return node.call("GET", "/cluster/status").body


def alerts(node):
    return {alert["name"]: alert["summary"] for alert in status(node)["alerts"]}


def set_option(node, name, value):
    node.command[node.command.index(name) + 1] = value


def readdress(cluster, *moved):
    """Gives the stopped nodes in `moved` new Raft ports, and corrects the settings of all voters."""
    for node, port in zip(moved, cluster.take_ports(len(moved)), strict=True):
        cluster.raft[node.name] = f"127.0.0.1:{port}"
        set_option(node, "--raft", cluster.raft[node.name])
    voters = [name for name in cluster.nodes if name.startswith("node")]
    for node in cluster.nodes.values():
        set_option(node, "--cluster", ",".join(f"{name}={cluster.raft[name]}" for name in voters))


def confirm_move(cluster, server=None):
    command = [sys.executable, "-m", "taskquorum", "cluster", "confirm-move", "--server", server or cluster.servers]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def copy_of(original, timers=QUICK_ELECTIONS):
    """Returns a cluster at other addresses that has copies of the stopped original's data."""
    copy = Cluster(len(original.nodes), timers=timers)
    for name in original.nodes:
        shutil.copytree(original.data[name], copy.data[name])
    return copy


@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.slow
def test_a_cluster_forms_at_new_addresses_and_stores_them_when_confirmed(cluster: Cluster, count: int) -> None:
    nodes = list(cluster.nodes.values())
    cluster.kill_all()
    readdress(cluster, *nodes[:count])
    cluster.start()
    put(cluster, "after", 2)
    assert [(get(node, "before"), get(node, "after")) for node in nodes] == [(1, 2)] * 3
    moved = [f"{node.name} at {cluster.raft[node.name]}" for node in nodes[:count]]
    for node in nodes:
        until(lambda node=node: all(one in alerts(node).get("cluster_moved", "") for one in moved), "the alert names the nodes")

    assert all(cluster.raft[node.name] in printed for printed in [confirm_move(cluster)] for node in nodes[:count])
    for node in nodes:
        until(lambda node=node: "cluster_moved" not in alerts(node), "the alert ends")
    assert {one["node_id"]: one["address"] for one in status(cluster.leader())["nodes"]} == cluster.raft
    assert "No node is running at a new address" in confirm_move(cluster)


@pytest.mark.slow
def test_confirming_names_a_node_that_was_left_with_the_old_list(cluster: Cluster) -> None:
    left, *moved = cluster.nodes.values()
    old_command = list(left.command)
    cluster.kill_all()
    readdress(cluster, *moved)
    left.command = old_command
    for node in cluster.nodes.values():
        node.start()
    cluster.wait_ready(*moved)
    until(lambda: status(moved[0])["nodes"][0]["status"] != "healthy", "the node is missed")
    assert f"warning: {left.name} may not know" in confirm_move(cluster, moved[0].url)


def test_nodes_can_swap_their_addresses(cluster: Cluster) -> None:
    cluster.kill_all()
    first, second, _ = cluster.nodes.values()
    cluster.raft[first.name], cluster.raft[second.name] = cluster.raft[second.name], cluster.raft[first.name]
    for node in (first, second):
        set_option(node, "--raft", cluster.raft[node.name])
    readdress(cluster)
    cluster.start()
    assert [get(node, "before") for node in cluster.alive] == [1, 1, 1]


@pytest.mark.slow
def test_another_name_for_the_same_addresses_is_no_move(cluster: Cluster) -> None:
    cluster.kill_all()
    names = ",".join(f"{name}={address.replace('127.0.0.1', 'localhost')}" for name, address in cluster.raft.items())
    for node in cluster.nodes.values():
        set_option(node, "--cluster", names)
    cluster.start()
    assert [get(node, "before") for node in cluster.alive] == [1, 1, 1]
    assert [node.name for node in cluster.alive if "cluster_moved" in alerts(node)] == []


@pytest.mark.slow
def test_an_observer_and_a_learner_follow_a_move(cluster: Cluster) -> None:
    learner = cluster.join("node-4")
    with Client(cluster.leader().url) as client:
        assert client.add_member(learner.name, cluster.raft[learner.name], "learner", wait_ms=30_000)["done"]
    [http, raft] = cluster.take_ports(2)
    observer = Node("observer", http, list(learner.command), cluster.directory / "observer.log")
    options = {"--node-id": "observer", "--data-dir": str(cluster.directory / "observer"), "--http": f"127.0.0.1:{http}"}
    for name, value in (options | {"--raft": f"127.0.0.1:{raft}"}).items():
        set_option(observer, name, value)
    observer.command += ["--role", "observer"]
    members = cluster.alive
    cluster.nodes[observer.name] = observer
    cluster.restart(observer)

    stop_all(cluster.alive)
    readdress(cluster, *members)
    cluster.start()
    with Client(observer.url) as client:
        client.kv_put("after", 2)
    assert [get(node, "after") for node in cluster.alive] == [2] * 5
    until(lambda: sum(bool(one["new_address"]) for one in status(members[0])["nodes"]) == 4, "all moves are known")
    confirm_move(cluster)
    assert status(cluster.leader())["membership"]["learners"] == [learner.name]


@pytest.mark.slow
def test_a_copy_stops_without_touching_its_running_original(cluster: Cluster) -> None:
    stop_all(cluster.alive)
    copy = copy_of(cluster)
    try:
        cluster.start()
        logged = {node: len(node.log.read_text()) for node in cluster.alive}
        for node in copy.nodes.values():
            node.start()
        until(lambda: not copy.alive, "the copy stops")
        assert all("This data directory is a copy" in node.log.read_text() for node in copy.nodes.values())
        assert all("connection to node" not in node.log.read_text()[start:] for node, start in logged.items())
        assert [get(node, "before") for node in cluster.alive] == [1, 1, 1]
    finally:
        copy.stop()


@pytest.mark.parametrize("returning", [1, 3])
@pytest.mark.slow
def test_a_copy_that_has_formed_gives_way_when_the_original_returns(cluster: Cluster, returning: int) -> None:
    stop_all(cluster.alive)
    with copy_of(cluster) as copy:
        for value in range(2, 30):
            put(copy, "before", value)
        nodes = list(cluster.nodes.values())
        for node in nodes[:returning]:
            node.start()
        until(lambda: len(copy.alive) == 3 - returning, "the copies of the running nodes stop")
        until(lambda: not any(status(node)["leader"] for node in copy.alive), "the rest of the copy has no leader")
        for node in nodes[returning:]:
            node.start()
        cluster.wait_ready()
        until(lambda: not copy.alive, "the copy stops")
    assert [get(node, "before") for node in nodes] == [1, 1, 1]
    assert [node.name for node in nodes if "fenced" in node.log.read_text()] == []


@pytest.mark.slow
def test_a_copy_stays_unconfirmed_while_the_original_returns() -> None:
    """The long election timeout keeps the copy's leader in office after it has noticed the original."""
    with Cluster(3) as original:
        stop_all(original.alive)
        with copy_of(original, LONG_TIMERS) as copy:
            leader = copy.leader()
            until(lambda: "cluster_moved" in alerts(leader), "the copy has noticed its new addresses")
            original.nodes[copy.follower().name].start()

            def has_stepped_down():
                shown = status(leader)
                assert any(one["new_address"] for one in shown["nodes"])
                return not shown["leader_is_self"]

            until(has_stepped_down, "the copy has no leader")


@pytest.mark.parametrize(("count", "has_list"), [(1, False), (1, True), (3, True)])
@pytest.mark.slow
def test_nothing_is_deleted_from_the_bucket_until_the_move_is_confirmed(count: int, has_list: bool) -> None:
    bucket = MockBucket()
    cluster = Cluster(count, timers=QUICK_ELECTIONS)
    with bucket.serving() as environment:
        for node in cluster.nodes.values():
            node.environment |= environment | {"TASKQUORUM_ALLOW_SKIP_TIME": "1"}
        with cluster, Client(cluster.servers) as client:
            unused = client.upload_blob(os.urandom(1_000))
            stop_all(cluster.alive)
            readdress(cluster, *cluster.nodes.values())
            if not has_list:
                command = cluster.nodes["node-1"].command
                at = command.index("--cluster")
                del command[at : at + 2]
            cluster.start()
            skip_hours(cluster.leader(), 25)
            until(lambda: cluster.leader().call("GET", f"/blobs/{unused.sha256}").status == 404, "the blob expires")
            # A verification makes the leader list the bucket, and look for objects to delete.
            listings = bucket.calls.count("ListObjects")
            client.verify()
            until(lambda: bucket.calls.count("ListObjects") > listings, "the leader has listed the bucket")
            assert "cluster_moved" in alerts(cluster.leader())
            assert len(bucket.objects) == 1 and not any(call.startswith("Delete") for call in bucket.calls)
            until(lambda: all(one["new_address"] for one in client.nodes()), "all moves are known")
            confirm_move(cluster)
            until(lambda: not bucket.objects, "the object is deleted")
