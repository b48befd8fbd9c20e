"""Tests that a failure in the scheduling policy crashes no node and holds up as few tasks as possible."""

import sys
from pathlib import Path

import pytest

from tests.support.by_hand import HandAgent
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

SUBMIT = "/tasks/distributed"
SETTINGS = "[alerts]\nclear_s = 0\n"
FAULTY_NODE = """
import pathlib, runpy, sys
from taskquorum_server.scheduling.fleet import Fleet

fault, apply = pathlib.Path(sys.argv.pop(1)), Fleet.apply

def faulty(fleet, batch):
    if fault.exists() and fault.read_bytes() in batch.objects("classes"):
        raise MemoryError
    return apply(fleet, batch)

Fleet.apply = faulty
runpy.run_module("taskquorum", run_name="__main__")
"""
"""A program that runs a node with a faulty policy.

While a marker file exists, the policy raises on every batch whose task classes contain the text of that file.
"""


def with_faults(cluster: Cluster, directory: Path) -> Cluster:
    for name, node in cluster.nodes.items():
        node.command = [sys.executable, "-c", FAULTY_NODE, str(directory / name), *node.command[3:]]
    return cluster


def alert(node: Node) -> str:
    alerts = node.call("GET", "/cluster/status").body["alerts"]
    return "".join(one["summary"] for one in alerts if one["name"] == "policy_failures")


@pytest.mark.slow
def test_a_tenant_whose_tasks_break_the_policy_does_not_stop_the_others(tmp_path: Path) -> None:
    with with_faults(Cluster(1, settings=SETTINGS), tmp_path) as cluster:
        node = cluster.leader()
        (tmp_path / node.name).write_text("poison")
        # The label requirement forces the task through the policy. Otherwise the state machine would assign it directly.
        sound = {"task_type": "sound", "tenant": "good", "requirements": {"labels": {"zone": "a"}}}
        tasks = node.call("POST", SUBMIT, [sound, {"task_type": "poison", "tenant": "bad"}]).body["items"]
        until(lambda: alert(node).endswith("for now: 'bad'"), "the alert names the tenant")
        agent = HandAgent(node, "agent", [], labels={"zone": "a"})
        [first] = agent.take()
        assert first["task_id"] == tasks[0]["id"]
        agent.report(first, "complete")
        (tmp_path / node.name).unlink()
        assert agent.take()[0]["task_id"] == tasks[1]["id"]
        until(lambda: not alert(node), "the alert clears")


def test_a_node_whose_policy_cannot_run_hands_over_and_keeps_serving(tmp_path: Path) -> None:
    with with_faults(Cluster(3, settings=SETTINGS, timers=QUICK_ELECTIONS), tmp_path) as cluster:
        broken = cluster.leader()
        (tmp_path / broken.name).write_text("")
        task = broken.call("POST", SUBMIT, {"task_type": "t"}).body["id"]
        until(lambda: cluster.leader() is not broken, "another node leads")
        assert HandAgent(broken, "agent", []).take()[0]["task_id"] == task
