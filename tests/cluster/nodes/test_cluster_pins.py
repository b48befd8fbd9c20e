"""Tests that a client or agent with several addresses stays with one cluster, and follows only its restored successor."""

import signal
import subprocess
import sys

import pytest

from bench.observers import observer_node
from taskquorum import Agent, Client, Task
from taskquorum.errors import ServerUnreachableError
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def command(*arguments):
    line = [sys.executable, "-m", "taskquorum", *map(str, arguments)]
    subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, timeout=120, check=True)


def stop(cluster):
    cluster.nodes["node-1"].kill(signal.SIGTERM)


def start(cluster):
    cluster.restart(cluster.nodes["node-1"])


def restore(cluster, file):
    stop(cluster)
    cluster.wipe(cluster.nodes["node-1"])
    command("restore", file, "--data-dir", cluster.data["node-1"], "--node-id", "node-1")
    start(cluster)


def greeter(servers):
    agent = Agent(servers, drain_grace_s=0)

    @agent.task
    async def greet(ctx, name):
        return await ctx.step("greet", lambda: f"hello {name}")

    return agent_in_thread(agent)


def test_clients_and_agents_never_move_to_a_separate_cluster():
    with Cluster(1) as first, Cluster(1) as second, Client(second.servers) as witness:
        servers = f"{first.servers},{second.servers}"
        with Client(servers, timeout_s=3) as client, greeter(servers):
            assert client.wait(client.submit(Task("greet", "Ada")).id, timeout_s=60).result == "hello Ada"
            stop(first)
            with pytest.raises(ServerUnreachableError):
                client.submit(Task("greet", "Bob"))
            start(first)
            assert client.wait(client.submit(Task("greet", "Eve")).id, timeout_s=60).result == "hello Eve"
        assert (list(witness.search()), witness.agents().items) == ([], [])


def test_the_id_is_learned_before_the_first_write_has_any_effect():
    with Cluster(1) as cluster:
        node = cluster.leader()
        refusals = [
            node.call("PUT", "/state/a", {"value": 1}, **{"Taskquorum-Cluster": named}) for named in ("unknown", "0" * 16)
        ]
        assert [(one.status, one.body["code"]) for one in refusals] == [(428, "cluster_id_required"), (503, "other_cluster")]
        assert refusals[0].body["cluster_id"] == node.call("GET", "/cluster/status").body["cluster_id"]
        assert node.call("GET", "/state/a").status == 404


def test_clients_and_agents_follow_a_confirmed_restore_and_never_return(tmp_path):
    with Cluster(1) as old, Cluster(1) as new:
        servers = f"{old.servers},{new.servers}"
        with Client(servers, timeout_s=3) as client, greeter(servers):
            assert client.wait(client.submit(Task("greet", "Ada")).id, timeout_s=60).succeeded
            client.kv_put("plan", "backed up")
            command("backup", tmp_path / "all.tqb", "--server", old.servers)
            stop(old)
            for _ in ("discarded while on hold", "confirmed"):
                restore(new, tmp_path / "all.tqb")
                assert client.kv_get("plan").value == "backed up"
            command("cluster", "confirm-restore", "--yes", "--server", new.servers)
            assert client.wait(client.submit(Task("greet", "Bob")).id, timeout_s=60).result == "hello Bob"
            stop(new)
            start(old)
            with pytest.raises(ServerUnreachableError):
                client.kv_put("plan", "lost")
        assert old.leader().call("GET", "/state/plan").body["value"] == "backed up"


def test_a_client_with_one_address_accepts_a_new_cluster():
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        client.kv_put("plan", 1)
        stop(cluster)
        cluster.wipe(cluster.nodes["node-1"])
        start(cluster)
        client.kv_put("plan", 2)
        assert client.kv_get("plan").value == 2


def test_a_client_is_not_tied_to_a_stranger_at_its_first_address(cluster):
    stranger = cluster.follower()
    line = stranger.command
    at = line.index("--cluster")
    stranger.kill(signal.SIGTERM)
    cluster.wipe(stranger)
    stranger.command = line[:at] + line[at + 2 :]
    cluster.restart(stranger)
    stranger.kill(signal.SIGTERM)
    stranger.command = line
    stranger.start()
    until(lambda: (ready := stranger.try_call("GET", "/readyz")) and ready.body.get("code") == "separate_clusters", "it refuses")
    others = [node for node in cluster.nodes.values() if node is not stranger]
    with Client([stranger.url, others[0].url]) as client:
        client.kv_put("plan", 1)
    assert others[1].call("GET", "/state/plan").body["value"] == 1


def test_a_node_that_has_not_joined_is_passed_over_and_an_observer_is_used():
    unformed = Cluster(3)
    with Cluster(1) as cluster:
        lonely, observer = unformed.nodes["node-1"], observer_node(cluster, "observer-1")
        try:
            for node in (lonely, observer):
                node.start()
            until(lambda: lonely.try_call("GET", "/healthz") and observer.ready(), "both nodes respond")
            with Client([lonely.url, observer.url]) as client:
                client.kv_put("plan", 1)
            assert cluster.leader().call("GET", "/state/plan").body["value"] == 1
        finally:
            observer.kill()
            unformed.stop()
