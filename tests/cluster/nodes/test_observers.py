"""Tests observers as real processes: they join, serve reads, forward writes, and survive the loss of their parent node."""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from bench.observers import observer_node
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@contextmanager
def observing(cluster: Cluster, name: str) -> Iterator[Node]:
    node = observer_node(cluster, name)
    node.start()
    try:
        cluster.wait_ready(node)
        yield node
    finally:
        if node.alive:
            node.kill()


def seen(cluster: Cluster, name: str) -> dict[str, Any] | None:
    """Returns the leader's entry for the observer, or None until the leader has received the observer's report."""
    answer = cluster.leader().try_call("GET", "/cluster/nodes")
    nodes = answer.body["nodes"] if answer is not None and answer.status == 200 else []
    found = next((n for n in nodes if n["node_id"] == name), None)
    return found if found is not None and found["parent"] is not None and found["match_index"] is not None else None


def submit(node: Node) -> str | None:
    task = str(uuid.uuid4())
    answer = node.try_call("POST", "/tasks/distributed", {"id": task, "task_type": "observed"}, 10.0)
    return task if answer is not None and answer.status == 202 else None


@pytest.mark.short_leases
def test_an_observer_serves_clients_and_agents(cluster: Cluster) -> None:
    with observing(cluster, "observer-1") as observer:
        shown = until(lambda: seen(cluster, "observer-1"), "the leader lists the observer")
        assert shown["node_role"] == "observer"

        def follows_a_follower() -> bool:
            """A new observer may follow any voter until the leader has assigned its parent."""
            entry = seen(cluster, "observer-1")
            return entry is not None and entry["parent"] in cluster.nodes.keys() - {cluster.leader().name}

        until(follows_a_follower, "a follower is the observer's parent")
        task = submit(observer)
        assert task is not None
        assert observer.call("GET", f"/tasks/distributed/{task}").body["status"] == "ready"
        assert observer.call("GET", f"/tasks/distributed/{task}?consistency=local").status == 200
        status = observer.call("GET", "/cluster/status").body
        assert status["leader"] == cluster.leader().name and status["quorum"]["has_quorum"]
        assert observer.call("GET", "/cluster/raft-log").body["items"] == [], "an observer has no Raft log"
        assert observer.call("POST", "/cluster/verify", {}).body["agrees"] is True
        assert "taskquorum_lag_entries" in observer.call("GET", "/metrics").raw.decode()

        agent = observer.call("POST", "/agents", {"id": "a", "resources": {"slots": 1}, "task_types": ["observed"]}).body
        poll = {"agent_epoch": agent["agent_epoch"], "poll_seq": 1, "held": [], "results": [], "progress": [], "max": 1}
        got = observer.call("POST", "/agents/a/poll", poll | {"wait_ms": 8000}, 15.0).body["assignments"]
        assert [item["task_id"] for item in got] == [task]
        result = {"task_id": task, "epoch": got[0]["epoch"], "status": "completed", "result": 1}
        answer = observer.call("POST", "/agents/a/poll", poll | {"poll_seq": 2, "results": [result], "wait_ms": 0}, 15.0).body
        assert answer["results"][0]["accepted"] is True
        ended = cluster.leader().call("GET", f"/tasks/distributed/{task}").body
        assert ended["status"] == "completed"


@pytest.mark.slow
def test_an_observer_finds_a_new_parent_and_resumes_after_a_restart(cluster: Cluster) -> None:
    with observing(cluster, "observer-1") as observer:
        parent = until(lambda: seen(cluster, "observer-1"), "the leader lists the observer")["parent"]
        cluster.nodes[parent].kill()
        until(lambda: submit(observer), "the observer accepts a write without its parent")
        until(lambda: (n := seen(cluster, "observer-1")) and n["parent"] != parent, "another parent")
        until(lambda: (n := seen(cluster, "observer-1")) and n["status"] == "healthy", "the observer has caught up")
        observer.kill()
        task = until(lambda: submit(cluster.leader()), "a write succeeds while the observer is down")
        observer.start()
        cluster.wait_ready(observer)
        assert observer.call("GET", f"/tasks/distributed/{task}").status == 200
        counters = observer.call("GET", "/metrics").raw.decode()
        received = next(line for line in counters.splitlines() if line.startswith("taskquorum_snapshots_received"))
        assert float(received.split()[-1]) == 0, "the observer must catch up without a snapshot"
        observer.kill(15)
