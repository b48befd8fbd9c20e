"""Tests that this release serves the data directories and backups of earlier releases (tests/golden) and accepts new work."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from taskquorum_server import _native
from tests.support.archives import unpack
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

GOLDEN = Path(__file__).resolve().parents[2] / "golden"
RELEASES = sorted(path.parent for path in GOLDEN.glob("*/expected.json"))
BACKUPS = [release for release in RELEASES if (release / "backup.tqb").exists()]
HELD = ("assigned", "running", "cancelling")
TEN_YEARS_MS = 315_360_000_000
ENDED = ("completed", "failed", "skipped", "cancelled")
GROUPS_VERSION = 10
"""The machine version from which the indexes store the tasks of one log entry in one row."""


@pytest.mark.parametrize("kind", ["clean", "killed"])
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
@pytest.mark.slow_cases
def test_a_directory_of_an_earlier_release_is_served(release: Path, kind: str) -> None:
    expected = json.loads((release / "expected.json").read_text())[kind]
    cluster = Cluster(1)
    unpack(release / f"{kind}.tar.gz", cluster.directory)
    with cluster:
        node = cluster.nodes["node-1"]
        # Extend the retention period, or these old finished tasks would be deleted half a minute after the start.
        kept = {"tasks_ms": TEN_YEARS_MS, "keys_ms": TEN_YEARS_MS}
        assert node.call("PUT", "/settings", {"retention": kept}).status == 201
        for task, was in expected["tasks"].items():
            answer = node.call("GET", f"/tasks/distributed/{task}?include=events")
            now = answer.body
            assert answer.status == 200, now
            if was["status"] in HELD or was["status"] == "ready":
                # The agents that held these tasks no longer exist, so a task can return to `ready` at any moment.
                assert now["status"] in (*HELD, "ready", "cancelled"), task
                assert (now["task_data"], now["task_type"]) == (was["task_data"], was["task_type"])
            else:
                if join := was["join"]:
                    was["progress"] = join["completed"] / join["children"]  # Earlier releases did not count the children.
                # Ignore fields that later releases added to a task.
                assert {name: now[name] for name in was} == was, task
        _shared_is_there(node, expected)
        # An old idempotency key still returns the same task, and a new task can be submitted and completed.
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


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
@pytest.mark.slow
def test_old_and_new_tasks_are_listed_and_expire_together(release: Path) -> None:
    old = json.loads((release / "expected.json").read_text())["clean"]["tasks"]
    cluster = Cluster(1)
    unpack(release / "clean.tar.gz", cluster.directory)
    with cluster:
        node = cluster.nodes["node-1"]
        assert node.call("PUT", "/settings", {"retention": {"tasks_ms": TEN_YEARS_MS}}).status == 201
        until(lambda: node.call("GET", "/cluster/status").body["machine_version"] >= GROUPS_VERSION, "the version is raised")
        # The old agent for this type is alive until its lease expires, so require a label that it lacks.
        unassignable = {"task_type": "failing", "requirements": {"labels": {"agent": "none"}}}
        assert node.call("POST", "/tasks/distributed", [unassignable] * 7).status == 202
        new = [task["id"] for task in _listed(node) if task["id"] not in old]
        assert len(new) == 7
        assert node.call("POST", f"/tasks/{new[3]}/cancel", {}).body["status"] == "cancelled"
        # Tasks may be taken from the old agents meanwhile, so a single comparison can fail.
        until(lambda: _filters_agree(node), "every filter finds its tasks")
        node.kill()
        cluster.restart(node)
        until(lambda: _filters_agree(node), "every filter finds its tasks after a crash")
        assert [task["id"] for task in _listed(node)] == [*new, *sorted(old, key=lambda id: (old[id]["created_at"], id))[::-1]]

        # Retention skips a finished task that a live one needs, and returns to it only after 30 s, so finish all tasks first.
        until(lambda: not _cancel_live(node), "every task has finished")
        assert node.call("PUT", "/settings", {"retention": {"tasks_max": 0, "tasks_bytes_max": 1}}).status == 200
        until(lambda: not _listed(node), "retention has deleted every task")
        for query in ("", "task_type=failing", "status=completed", "status=failed,cancelled,ready"):
            assert _count(node, query) == 0, query
        node.kill(signal.SIGTERM)
        rows = json.loads(_native.inspect_directory(str(cluster.data["node-1"]), 1))["state"]["rows"]
        assert (rows["task"], rows["blob"]) == (0, 0)


def _listed(node: Node, query: str = "") -> list[Any]:
    """Reads all matching tasks, in pages that are smaller than the group of new tasks."""
    tasks, cursor = [], ""
    for _ in range(100):
        page = node.call("GET", f"/tasks/distributed?limit=5{query and '&' + query}{cursor}").body
        tasks += page["items"]
        if page["next_cursor"] is None:
            return tasks
        cursor = f"&cursor={page['next_cursor']}"
    raise AssertionError(f"the list for {query!r} does not end")


def _count(node: Node, query: str) -> int:
    return int(node.call("GET", f"/tasks/distributed?count=true{query and '&' + query}").body["count"])


def _filters_agree(node: Node) -> bool:
    """Returns whether the list and the count for each status and each type match the list of all tasks."""
    everything = _listed(node)
    for field, value in {(field, task[field]) for task in everything for field in ("status", "task_type")}:
        expected = [task["id"] for task in everything if task[field] == value]
        query = f"{field}={value}"
        if [task["id"] for task in _listed(node, query)] != expected or _count(node, query) != len(expected):
            return False
    return True


def _cancel_live(node: Node) -> list[Any]:
    """Cancels the tasks that have not finished, and returns them."""
    live = [task for task in _listed(node) if task["status"] not in ENDED]
    for task in live:
        node.call("POST", f"/tasks/{task['id']}/cancel", {"mode": "kill"})
    return live


@pytest.mark.parametrize("release", BACKUPS, ids=lambda path: path.name)
@pytest.mark.slow_cases
def test_a_backup_of_an_earlier_release_becomes_a_cluster(release: Path) -> None:
    expected = json.loads((release / "expected.json").read_text())["clean"]
    cluster = Cluster(1)
    data = cluster.data["node-1"]
    command = [sys.executable, "-m", "taskquorum", "restore", release / "backup.tqb", "--data-dir", data, "--node-id", "node-1"]
    subprocess.run(command, check=True, timeout=60)
    with cluster:
        node = cluster.nodes["node-1"]
        assert node.call("POST", "/cluster/confirm-restore", {"keep_tokens": True}).status == 200
        for task, was in expected["tasks"].items():
            now = node.call("GET", f"/tasks/distributed/{task}").body
            assert (now["task_data"], now["task_type"], now["name"]) == (was["task_data"], was["task_type"], was["name"])
            assert now["status"] == was["status"] or was["status"] in (*HELD, "ready"), task
        _shared_is_there(node, expected)


def _shared_is_there(node: Node, expected: dict[str, Any]) -> None:
    """Checks keys, steps, blobs and other shared state. Locks and leased keys are skipped because they expire."""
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


def test_inspect_needs_no_temporary_folder(tmp_path):
    unpack(RELEASES[-1] / "clean.tar.gz", tmp_path)
    data = tmp_path / "node-1"
    files = sorted(data.rglob("*"))
    command = [sys.executable, "-m", "taskquorum", "inspect", data]
    done = subprocess.run(command, env=os.environ | {"TMPDIR": "/dev/null/tmp"}, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "log.last_index" in done.stdout
    assert sorted(data.rglob("*")) == files
