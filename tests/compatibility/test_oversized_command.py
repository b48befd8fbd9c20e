"""Tests that this version, under a memory cap, opens a log with a command that b6dcb7e accepted but could not apply."""

import resource
import sys

import pytest

from taskquorum import Client, Task
from tests.compatibility.versions import cluster_of
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility, pytest.mark.older_nodes]

LABELS = {f"{number:03}" + "k" * 250: "v" * 255 for number in range(64)}
MEMORY_CAP_KIB = 1536 << 10


@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_a_log_with_ten_thousand_children_that_inherit_large_labels_opens() -> None:
    with cluster_of("b6dcb7e") as cluster:
        node = cluster.leader()
        epoch = node.call("POST", "/agents", {"id": "a", "task_types": ["parent"]}).body["agent_epoch"]
        task_id = node.call("POST", "/tasks/distributed", {"task_type": "parent", "labels": LABELS}).body["id"]
        poll = {"agent_epoch": epoch, "wait_ms": 1_000}
        [given] = until(lambda: node.call("POST", "/agents/a/poll", poll).body["assignments"], "the task is assigned")
        attempt = {"agent_id": "a", "epoch": given["epoch"]}
        assert node.call("POST", f"/tasks/{task_id}/start", attempt).status == 200
        assert node.process is not None
        resource.prlimit(node.process.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(node.process.pid, resource.RLIMIT_DATA, (MEMORY_CAP_KIB << 10,) * 2)
        children = {**attempt, "tasks": [{"task_type": "child"}] * 10_000}
        response = node.try_call("POST", f"/tasks/{task_id}/expand", children, timeout_s=60)
        assert response is None or response.status == 503, response.raw[:500]
        assert node.process.wait(60) != 0, "the earlier version runs out of memory"

        node.environment = {"TASKQUORUM_SMALL": "1"}
        node.command = ["sh", "-c", f'ulimit -d {MEMORY_CAP_KIB} && exec "$@"', "sh", *node.command]
        cluster.restart(node)
        with Client(cluster.servers) as client:
            assert [event.get("reason") for event in client.events(task_id)].count("labels_not_inherited") == 1
            assert node.call("GET", "/cluster/status").body["tasks"]["ready"] == 10_000
            assert client.submit(Task("later")).status == "ready"
