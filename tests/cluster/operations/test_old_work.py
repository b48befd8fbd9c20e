"""Tests that unfinished work from earlier releases (tests/golden) continues on this release."""

import json
import shutil
import subprocess
import sys

import pytest

from taskquorum import Agent, Client, Task
from taskquorum.common.protocol import MACHINE_VERSION_FLOOR
from tests.compatibility.versions import CURRENT, cluster_of, machine_version, wait_for_current_machine_version
from tests.compatibility.waiting_tasks import Tasks
from tests.support.archives import unpack
from tests.support.checkout import ROOT
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

GOLDEN = ROOT / "tests/golden"
RELEASES = sorted(path.parent for path in GOLDEN.glob("*/expected.json"))
WAITING = sorted(GOLDEN.glob("waiting/*.tar.gz"))
MEMORY_CAP_KIB = 1536 << 10


def restore(backup, cluster):
    data = cluster.data["node-1"]
    shutil.rmtree(data, ignore_errors=True)
    command = [sys.executable, "-m", "taskquorum", "restore", backup, "--data-dir", data, "--node-id", "node-1"]
    subprocess.run(command, check=True, timeout=60)


def alerts(node):
    return {alert["name"]: alert["summary"] for alert in node.call("GET", "/cluster/status").body["alerts"]}


@pytest.mark.parametrize("source", ["directory", "backup"])
@pytest.mark.parametrize("archive", WAITING, ids=lambda path: path.name.removesuffix(".tar.gz"))
@pytest.mark.slow_cases
def test_waiting_tasks_with_steps_finish_without_paying_twice(archive, source):
    cluster = cluster_of(CURRENT)
    unpack(archive, cluster.directory)
    if source == "backup":
        restore(cluster.directory / "backup.tqb", cluster)
    with cluster, Client(cluster.servers) as client:
        client.confirm_restore(nothing_ran=True)
        tasks = Tasks(cluster, client, cluster.directory / "bill")
        tasks.submitted = json.loads((cluster.directory / "submitted.json").read_text())
        with tasks.agent(CURRENT):
            tasks.finish()


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
@pytest.mark.slow_cases
def test_tasks_that_were_queued_or_running_finish(release):
    old = json.loads((release / "expected.json").read_text())["killed"]["tasks"]
    task_types = {"running", "assigned", "x"}  # Two tasks on agents, and a graph that has not started.
    unfinished = {task_id: task["task_type"] for task_id, task in old.items() if task["task_type"] in task_types}
    assert set(unfinished.values()) == task_types
    cluster = Cluster(1)
    unpack(release / "killed.tar.gz", cluster.directory)
    with cluster, Client(cluster.servers) as client:
        node = cluster.leader()
        for lost in node.call("GET", "/agents").body["items"]:
            node.call("DELETE", f"/agents/{lost['agent_id']}")
        agent = Agent(cluster.servers)
        for task_type in task_types:
            agent.add(task_type, lambda ctx, data: ctx.task_type)
        with agent_in_thread(agent):
            assert {task_id: client.wait(task_id, timeout_s=60).result for task_id in unfinished} == unfinished


def test_a_dead_member_holds_old_data_at_the_floor_and_is_named():
    cluster = Cluster(1)
    unpack(GOLDEN / "cases/dead-member.tar.gz", cluster.directory)
    with cluster, Client(cluster.servers) as client:
        node = cluster.leader()
        assert machine_version(cluster) == MACHINE_VERSION_FLOOR
        assert client.submit(Task("edit", writes=["report"], protect_claims=True)).status == "ready"
        until(lambda: "because node-2 has not reported" in alerts(node).get("upgrade_unfinished", ""), "the alert names node-2")

        assert client.remove_member("node-2", wait_ms=30_000)["done"]
        wait_for_current_machine_version(cluster)
        until(lambda: "upgrade_unfinished" not in alerts(node), "the alert resolves")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs a limit on the data segment")
def test_a_log_with_ten_thousand_children_that_inherit_large_labels_opens():
    """The release that accepted the log's last command ran out of memory under this cap while it applied the command."""
    cluster = cluster_of(CURRENT)
    unpack(GOLDEN / "cases/oversized-command.tar.gz", cluster.directory)
    node = cluster.nodes["node-1"]
    node.command = ["sh", "-c", f'ulimit -d {MEMORY_CAP_KIB} && exec "$@"', "sh", *node.command]
    with cluster, Client(cluster.servers) as client:
        [parent] = client.list(task_type="parent").items
        assert [event.get("reason") for event in client.events(parent["id"])].count("labels_not_inherited") == 1
        assert node.call("GET", "/cluster/status").body["tasks"]["ready"] == 10_000
        assert client.submit(Task("later")).status == "ready"
