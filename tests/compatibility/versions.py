"""Runs nodes and agents of this version or of the previous release, which `make earlier` installs."""

import os
import re
import signal
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT
from tests.support.cluster import Cluster, Node
from tests.support.process import Process
from tests.support.waiting import until
from tools.earlier_versions import INSTALLED, is_compiled

CURRENT = "current"
_NODE = {"TASKQUORUM_SMALL": "1", "TASKQUORUM_ALLOW_SKIP_TIME": "1"}
PATIENT_TIMERS = {"lease_ms": 20_000}
"""With a much longer lease, the nodes of earlier versions give no tasks to an agent that has been idle for 10 seconds."""


def environment_of(version: str) -> dict[str, str]:
    """Returns the variables that make a Python process import that version. Skips the test if it is not installed."""
    if version == CURRENT:
        return {}
    if not (INSTALLED / version).exists():
        _skip_outside_ci(f"{version} is not installed in {INSTALLED}. Run `make test-compatibility`.")
    return {"PYTHONPATH": str(INSTALLED / version)}


def node_environment_of(version: str) -> dict[str, str]:
    """Returns the variables that make a node run that version. Skips the test if the version is not compiled."""
    if version != CURRENT and not is_compiled(version):
        _skip_outside_ci(f"{version} is not compiled in {INSTALLED}. Run `make test-compatibility`.")
    return environment_of(version)


def _skip_outside_ci(message: str) -> None:
    assert "CI" not in os.environ, message
    pytest.skip(message)


def cluster_of(version: str, nodes: int = 1, settings: str = "") -> Cluster:
    """Returns a cluster that is not started yet. Its leases are long, so that agents keep their attempts across node restarts."""
    environment = _NODE | node_environment_of(version)
    cluster = Cluster(nodes, settings=settings, timers=PATIENT_TIMERS)
    for node in cluster.nodes.values():
        node.environment = dict(environment)
    return cluster


def agent_of(version: str, program: str, cluster: Cluster, *arguments: str) -> Process:
    """Returns an agent that has not started. It runs a program of this folder with the SDK of that version."""
    command = [sys.executable, str(Path(__file__).with_name(program)), cluster.servers, *arguments]
    return Process(command, environment=environment_of(version))


def join(cluster: Cluster, name: str, version: str) -> Node:
    """Starts an empty node of that version, which waits until it is added to the cluster."""
    return cluster.join(name, environment=_NODE | node_environment_of(version))


def upgrade(cluster: Cluster, node: Node) -> None:
    """Stops a node and starts the current version on its data."""
    node.kill(signal.SIGTERM)
    node.environment = dict(_NODE)
    cluster.restart(node)


def machine_version(cluster: Cluster) -> int:
    return int(cluster.leader().call("GET", "/cluster/status").body["machine_version"])


def wait_for_current_machine_version(cluster: Cluster) -> None:
    """Waits until an upgraded cluster uses this checkout's machine version, which can be the same as the previous release's."""
    source = ROOT / "rust/machine/src/core/version.rs"
    declared = re.search(r"pub const MACHINE_VERSION: u32 = (\d+);", source.read_text())
    assert declared is not None, f"{source} does not declare MACHINE_VERSION"
    current = int(declared[1])
    until(lambda: machine_version(cluster) == current, f"the machine version is {current}", 60)


def assert_replicas_agree(cluster: Cluster) -> None:
    """Compares all rows on all nodes. A node that encodes a row differently either fails this check or is already fenced."""
    report = cluster.leader().call("POST", "/cluster/verify", {"timeout_ms": 30_000}, timeout_s=60).body
    assert report["complete"] and report["agrees"], report
    for node in cluster.nodes.values():
        status = node.call("GET", "/cluster/status").body
        assert not (status["fenced"] or status["writes_stopped"] or status["kept_aside"]), status
