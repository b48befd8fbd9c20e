"""Tests that a real node reports configuration mistakes in its log and status, where an operator would look for them."""

import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

LINE = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z (DEBUG|INFO|WARNING|ERROR|CRITICAL) \S")


def replaced(command: list[str], **options: str) -> list[str]:
    """Returns a copy of the command line with new values for the given options."""
    changed = list(command)
    for name, value in options.items():
        changed[changed.index(f"--{name.replace('_', '-')}") + 1] = value
    return changed


@pytest.mark.slow
def test_a_copied_data_directory_does_not_run_twice(cluster: Cluster) -> None:
    """Starts a second node from a copy of a data directory, as happens when a machine is cloned.

    The copy logs that the node is already running and exits. The node that rejected the copy shows an alert. The original keeps
    running and can be restarted.
    """
    original = cluster.follower()
    original.kill(signal.SIGTERM)
    shutil.copytree(cluster.data[original.name], cluster.directory / "copy")
    cluster.restart(original)
    http, raft = cluster.take_ports(2)
    options = {"data_dir": str(cluster.directory / "copy"), "http": f"127.0.0.1:{http}", "raft": f"127.0.0.1:{raft}"}
    copy = Node(original.name, http, replaced(original.command, **options), cluster.directory / "copy.log")
    copy.start()
    until(lambda: not copy.alive, "the copy exits")
    assert "this node is already running in another process" in copy.log.read_text()

    def told(node: Node) -> bool:
        return any(alert["name"] == "node_twin" for alert in node.call("GET", "/cluster/status").body["alerts"])

    # The copy exits at its first rejection, so only the node that rejected it shows the alert.
    others = [node for node in cluster.alive if node is not original]
    witness = until(lambda: next(filter(told, others), None), "another node shows an alert")
    assert f"{original.name} runs twice" in witness.log.read_text()
    original.kill(signal.SIGTERM)
    cluster.restart(original)


def test_every_log_line_has_a_time_and_a_level_and_leader_changes_are_logged(cluster: Cluster) -> None:
    first = cluster.leader()
    first.kill()
    second = until(lambda: next((node for node in [cluster.leader()] if node is not first), None), "another leader")
    for node in cluster.alive:
        until(lambda node=node: f"{second.name} leads" in node.log.read_text(), f"{node.name} has logged the new leader")
        # The members are logged by a periodic check, whose first run can come after the election.
        until(lambda node=node: "members: voters" in node.log.read_text(), f"{node.name} has logged the members")
        lines = [line for line in node.log.read_text().splitlines() if " ready http=" not in line]
        assert [line for line in lines if not LINE.match(line)] == []
        text = "\n".join(lines)
        assert "starting a new cluster with 3 voters: node-1, node-2, node-3" in text
        assert text.count("starts with node_id=") == 1 and "members: voters: node-1, node-2, node-3" in text


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[Cluster]:
    """A node that starts alone because the variable that lists its three-node cluster is misspelled."""
    cluster = Cluster(1)
    node = cluster.nodes["node-1"]
    at = node.command.index("--cluster")
    node.command = node.command[:at] + node.command[at + 2 :]
    node.environment["TASKQUORUM_CLUSTR"] = "node-1=127.0.0.1:1,node-2=127.0.0.1:2,node-3=127.0.0.1:3"
    with cluster:
        yield cluster


def test_the_log_names_a_misspelled_variable_and_the_resulting_cluster(alone: Cluster) -> None:
    log = alone.nodes["node-1"].log.read_text()
    assert "TASKQUORUM_CLUSTR is not a taskquorum setting" in log and "Did you mean TASKQUORUM_CLUSTER?" in log
    assert "starting a new cluster with 1 voter: node-1" in log
