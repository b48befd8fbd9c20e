"""Data directories that earlier releases wrote (tests/golden) are served by this one: same tasks, and work goes on."""

import json
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

from testkit.cluster import Cluster, Node, until

pytestmark = pytest.mark.cluster

GOLDEN = Path(__file__).resolve().parents[1] / "golden"
RELEASES = sorted(path.parent for path in GOLDEN.glob("*/expected.json"))
BACKUPS = [release for release in RELEASES if (release / "backup.tqb").exists()]
HELD = ("assigned", "running", "cancelling")
TEN_YEARS_MS = 315_360_000_000


@pytest.mark.parametrize("kind", ["clean", "killed"])
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_a_directory_of_an_earlier_release_is_served(release: Path, kind: str) -> None:
    expected = json.loads((release / "expected.json").read_text())[kind]
    cluster = Cluster(1)
    with tarfile.open(release / f"{kind}.tar.gz") as tar:
        tar.extractall(cluster.directory, filter="data")
    with cluster:
        node = cluster.nodes["node-1"]
        # What ended so long ago would be forgotten half a minute after the start.
        kept = {"tasks_ms": TEN_YEARS_MS, "keys_ms": TEN_YEARS_MS}
        assert node.call("PUT", "/settings", {"retention": kept}).status == 201
        for task, was in expected["tasks"].items():
            answer = node.call("GET", f"/tasks/distributed/{task}?include=events")
            now = answer.body
            assert answer.status == 200, now
            if was["status"] in HELD or was["status"] == "ready":
                # Its agents are long gone: a lease that ran out gives the task back meanwhile.
                assert now["status"] in (*HELD, "ready", "cancelled"), task
                assert (now["task_data"], now["task_type"]) == (was["task_data"], was["task_type"])
            else:
                # What a later release adds to a task is not looked at.
                assert {name: now[name] for name in was} == was, task
        _shared_is_there(node, expected)
        # The same idempotency key is still the same task, and what is new is written and done.
        again = node.call("POST", "/tasks/distributed", {"task_type": "once"}, Idempotency_Key="golden")
        assert again.body["id"] in expected["tasks"]
        epoch = node.call("POST", "/agents", {"id": "new", "task_types": ["new"]}).body["agent_epoch"]
        assert epoch > expected["revision"]
        task = node.call("POST", "/tasks/distributed", {"task_type": "new"}).body["id"]
        poll = {"agent_epoch": epoch, "poll_seq": 1, "held": [], "max": 1, "wait_ms": 5000}
        held = until(lambda: node.call("POST", "/agents/new/poll", poll).body["assignments"], "the new task is assigned")[0]
        body = {"agent_id": "new", "epoch": held["epoch"], "result": 1}
        assert node.call("POST", f"/tasks/{task}/complete", body).status == 200
        node.kill()
        cluster.restart(node)
        assert node.call("GET", f"/tasks/distributed/{task}").body["status"] == "completed"


@pytest.mark.parametrize("release", BACKUPS, ids=lambda path: path.name)
def test_a_backup_of_an_earlier_release_becomes_a_cluster(release: Path) -> None:
    expected = json.loads((release / "expected.json").read_text())["clean"]
    cluster = Cluster(1)
    data = cluster.data["node-1"]
    command = [sys.executable, "-m", "taskquorum", "restore", release / "backup.tqb", "--data-dir", data, "--node-id", "node-1"]
    subprocess.run(command, check=True, timeout=60)
    with cluster:
        node = cluster.nodes["node-1"]
        assert node.call("PUT", "/settings", {"retention": {"tasks_ms": TEN_YEARS_MS, "keys_ms": TEN_YEARS_MS}}).status == 201
        for task, was in expected["tasks"].items():
            now = node.call("GET", f"/tasks/distributed/{task}").body
            assert (now["task_data"], now["task_type"], now["name"]) == (was["task_data"], was["task_type"], was["name"])
            assert now["status"] == was["status"] or was["status"] in (*HELD, "ready"), task
        _shared_is_there(node, expected)


def _shared_is_there(node: Node, expected: dict[str, Any]) -> None:
    """Keys and what else clients share. Locks, leases and the keys under them end with time."""
    assert node.call("GET", "/state/config/a").body == expected["keys"]["config/a"]
    assert node.call("GET", "/state/config/b").status == 404
    for task, steps in expected.get("steps", {}).items():
        assert node.call("GET", f"/tasks/{task}/steps").body["items"] == steps
    for sha256, content in expected.get("blobs", {}).items():
        assert node.call("GET", f"/blobs/{sha256}").raw == content.encode()
    for path, was in expected.get("shared", {}).items():
        if path not in ("/locks/door", "/state/leased"):
            now = node.call("GET", path).body
            assert {name: now[name] for name in was} == was, path
