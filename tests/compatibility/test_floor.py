"""Tests this release's nodes and agents in a cluster that a leader of the previous release keeps below the floor."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Client, Task
from tests.compatibility.versions import CURRENT, agent_of, cluster_of, join, machine_version, upgrade
from tests.support.archives import unpack
from tests.support.checkout import ROOT
from tests.support.waiting import TIMEOUT_S, until
from tools.earlier_versions import PREVIOUS

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility]


@pytest.fixture
def held_back():
    """A cluster at machine version 13 with one voter. Its dead member never reports that it supports 14."""
    cluster = cluster_of(PREVIOUS)
    cluster.configure("[node]\nkeep_entries = 1\n")
    unpack(ROOT / "tests/golden/cases/dead-member.tar.gz", cluster.directory)
    with cluster:
        assert machine_version(cluster) == 13
        yield cluster


def submit_once_at_the_floor(node):
    """Polls without a pause, so that the submit follows the first status that shows version 14 as closely as possible."""
    deadline = time.monotonic() + TIMEOUT_S
    while node.call("GET", "/cluster/status").body["machine_version"] < 14:
        assert time.monotonic() < deadline, "the version has not risen"
    return node.call("POST", "/tasks/distributed", {"task_type": "accepted"})


def test_a_node_that_joins_empty_refuses_writes_and_says_why_until_it_leads(held_back):
    old = held_back.leader()
    with Client(old.url) as client:
        assert client.add_member(old.name, held_back.raft[old.name], wait_ms=60_000)["done"]  # Confirms the new address.
        # Only a snapshot carries the machine version from a leader of the previous release.
        client.snapshot()
        until(lambda: client.cluster_status()["base_index"] > 0, "the log is truncated")
        new = join(held_back, "node-3", CURRENT)
        assert client.add_member(new.name, held_back.raft[new.name], wait_ms=60_000)["done"]

        until(lambda: new.call("GET", "/readyz").body.get("code") == "old_machine_version", "the node has the state")
        assert "at machine version 13 and this release needs 14" in new.call("GET", "/readyz").body["detail"]
        refused = new.call("POST", "/tasks/distributed", {"task_type": "refused"})
        assert (refused.status, "Finish upgrading all nodes" in refused.body["detail"]) == (429, True)

        with ThreadPoolExecutor(1) as pool:
            submitting = pool.submit(submit_once_at_the_floor, new)
            client.transfer_leader(new.name)
            accepted = submitting.result()
        assert accepted.status == 202, accepted.body
        held_back.wait_ready(new)
        assert machine_version(held_back) == 14
        assert [task["task_type"] for task in client.list().items] == ["accepted"]


def test_an_agent_waits_until_the_cluster_is_upgraded(held_back):
    agent = agent_of(CURRENT, "worker.py", held_back, "current")
    agent.log = held_back.directory / "agent.log"
    with Client(held_back.servers) as client, agent:
        until(lambda: "the cluster has machine version 13, but this agent needs 14" in agent.log_tail(), "the agent warns", 60)
        task = client.submit(Task("double", 21))
        upgrade(held_back, held_back.leader())
        assert client.wait(task.id, timeout_s=60).result == 42
