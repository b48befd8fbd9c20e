"""The node and the variables with which the manual's examples run."""

import sys
from collections.abc import Iterator

import pytest

from tests.manual.pages import TIMEOUT_S
from tests.support.cluster import Cluster, Node
from tests.support.process import Process
from tests.support.waiting import until

SETTINGS = "[node]\nlease_ms = 10000\n"
"""On a busy machine, an expired lease would add an attempt to an example's output. The tutorial waits for one lease."""


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    """Starts one node and one of the built-in agents of `taskquorum dev`."""
    cluster = Cluster(1, settings=SETTINGS)
    (node,) = cluster.nodes.values()
    node.environment["TASKQUORUM_SMALL"] = "1"
    agent = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--id", "agent-1", "--slots", "8"]
    with cluster, Process([*agent, "--server", node.url]):
        until(lambda: node.call("GET", "/agents/agent-1").status == 200, "the agent is registered", TIMEOUT_S)
        yield node
