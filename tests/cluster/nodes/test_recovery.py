"""Tests the statistics and progress that a cluster reports during recoveries and drains, and JSON logs from Rust."""

import json
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task
from tests.support.cluster import Cluster, Node
from tests.support.ports import held_ports
from tests.support.process import spawned
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3

LEASE_US = 4_000_000
POLL_MS = 1_000
"""Duration of each poll. It is much shorter than the lease, so polling keeps the lease alive without heartbeats."""


def register(node: Node, agent_id: str, **fields: object) -> dict[str, Any]:
    answer = node.call("POST", "/agents", {"id": agent_id, **fields})
    assert answer.status == 201, answer.raw
    return {"agent_epoch": answer.body["agent_epoch"], "poll_seq": 1, "held": [], "max": 1, "wait_ms": POLL_MS}


def holder(node: Node, task: str) -> str | None:
    return node.call("GET", f"/tasks/distributed/{task}").body["assigned_agent_id"]


def counted(node: Node, step: str) -> dict[str, Any]:
    """Waits until a recovery step has been measured at least once, and returns its latency statistics."""
    return until(
        lambda: (found := node.call("GET", "/coordination/stats").body["recovery_us"][step])["count"] and found,
        f"{step} is measured",
    )


@pytest.mark.short_leases
@pytest.mark.slow
def test_every_step_from_a_fault_to_its_recovery_is_measured(cluster: Cluster) -> None:
    """First an agent stops responding and its task moves to another agent. Then the leader is killed and replaced."""
    leader = cluster.leader()
    poll = register(leader, "silent")
    task = leader.call("POST", "/tasks/distributed", {"task_type": "t"}).body["id"]
    held = until(lambda: leader.call("POST", "/agents/silent/poll", poll, 20).body["assignments"], "the task is assigned")[0]
    assert leader.call("POST", f"/tasks/{task}/start", {"agent_id": "silent", "epoch": held["epoch"]}).status == 200
    poll = register(leader, "other", task_types=["t"])
    moved = until(lambda: leader.call("POST", "/agents/other/poll", poll, 20).body["assignments"], "the task is reassigned")
    assert [item["task_id"] for item in moved] == [task]
    silent = counted(leader, "agent_lost")
    assert silent["mean"] >= LEASE_US
    assert counted(leader, "task_reassigned")["max"] < LEASE_US
    leader.kill()
    follower = cluster.leader()
    serves, known = counted(follower, "leader_serves"), counted(follower, "leader_known")
    assert serves["count"] <= known["count"], "every recovery must first have found a new leader"


@pytest.mark.slow
def test_a_drain_reports_its_progress(shared: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]) -> None:
    node, drained = shared.leader(), shared.follower()
    agent, finish = Agent(node.url, node_id=drained.name), threading.Event()

    @agent.task("long")
    def long(context: Context, data: Any) -> None:
        finish.wait(60)

    def progress() -> dict[str, Any]:
        return dict(node.call("GET", f"/cluster/nodes/{drained.name}/drain").body)

    with serving(agent):
        task = node.call("POST", "/tasks/distributed", {"task_type": "long"}).body["id"]
        until(lambda: holder(node, task), "the task is assigned")
        command = [sys.executable, "-m", "taskquorum", "cluster", "drain", drained.name, "--wait", "--server", node.url]
        with spawned(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as waiting:
            assert waiting.stderr is not None and "tasks left: 1\n" in waiting.stderr.readline()
            assert "leaves no agent for tasks of these types: long." in waiting.stderr.readline()
            seen = progress()
            assert (seen["state"], seen["remaining"]) == ("draining", 1) and seen["deadline"] is not None
            finish.set()
            told, _ = waiting.communicate(timeout=30)
        assert (waiting.returncode, "drained" in told) == (0, True), told
    assert progress()["remaining"] == 0
    assert node.call("GET", "/cluster/nodes/nobody/drain").status == 404
    assert node.call("DELETE", f"/cluster/nodes/{drained.name}/drain").status == 200


def test_a_drain_spares_an_agent_with_several_addresses_and_names_the_work_that_it_strands(shared, serving):
    drained = shared.follower()
    local, remote = Agent(drained.url, id="local", labels={"gpu": "T4"}), Agent([drained.url, shared.leader().url], id="remote")
    for agent, task_types in ((local, ["anywhere", "train", "only-local"]), (remote, ["anywhere", "train"])):
        for task_type in task_types:
            agent.add(task_type, lambda ctx, data, name=agent.config.id: name)

    def machines():
        return {one["agent_id"]: one["node_id"] for one in client.agents().items}

    with serving(local), serving(remote), Client(shared.servers) as client:
        until(lambda: machines().keys() >= {"local", "remote"}, "both agents have registered")
        assert machines()["local"] == drained.name and machines()["remote"].startswith("host:")
        body = {
            "task_type": "train",
            "requirements": {"labels": {"gpu": "T4"}},
            "dependencies": [client.submit(Task("nobody")).id],
        }
        assert drained.call("POST", "/tasks/distributed", body).status == 202
        try:
            assert client.drain_node(drained.name)["stranded_task_types"] == ["only-local", "train"]
            assert client.wait(client.submit(Task("anywhere")).id, timeout_s=30).result == "remote"
        finally:
            client.undrain_node(drained.name)


def test_rust_code_also_logs_json_lines(tmp_path: Path) -> None:
    with held_ports(2) as (http, raft):
        command = [sys.executable, "-m", "taskquorum", "serve", "--node-id", "node-1", "--data-dir", str(tmp_path)]
        command += ["--http", f"127.0.0.1:{http}", "--raft", f"127.0.0.1:{raft}", "--log-format", "json"]
        command += ["--cluster", f"node-1=127.0.0.1:{raft},node-2=nowhere.invalid:1"]
        with spawned(command, stderr=subprocess.PIPE, text=True) as serving:
            assert serving.stderr is not None
            line = next(line for line in map(json.loads, serving.stderr) if line["logger"] == "runtime::net")
            serving.terminate()
    assert (line["level"], line["node_id"]) == ("warning", "node-1")
    assert "nowhere.invalid" in line["message"]
