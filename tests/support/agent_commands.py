"""Runs `taskquorum agent` and `taskquorum exec` against one real node, with only the plain client's packages."""

import itertools
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskquorum import Client, Task
from tests.support.cluster import Cluster, Node
from tests.support.process import Process, stop_all
from tests.support.waiting import until

WAIT_S = 60.0
PLAIN_CLIENT = [
    sys.executable,
    "-c",
    "import sys; sys.modules.update(dict.fromkeys(['typer', 'rich', 'msgspec'])); from taskquorum.__main__ import main; main()",
]


class Commands:
    """Starts agents for a task type that no other test uses."""

    def __init__(self, node: Node, client: Client, folder: Path) -> None:
        self.node, self.client, self.folder = node, client, folder
        self.task_type = f"type-{uuid.uuid4().hex[:12]}"
        self.started: list[Process] = []
        self._numbers = itertools.count()

    def start(self, command: str, *arguments: str, **environment: str) -> Process:
        """Starts an agent that can import modules from `folder`, and that has its temporary files there."""
        number = next(self._numbers)
        own = {"TASKQUORUM_SERVER": self.node.url, "TASKQUORUM_AGENT_ID": f"{self.task_type}-{number}"}
        own |= {"PYTHONPATH": str(self.folder), "TMPDIR": str(self.folder), "FOLDER": str(self.folder)}
        line = [*PLAIN_CLIENT, command, "--task-type", self.task_type, *arguments]
        self.started.append(Process(line, self.folder / f"agent-{number}.log", own | environment))
        self.started[-1].start()
        return self.started[-1]

    def status(self, agent: Process) -> str | None:
        answer = self.node.call("GET", f"/agents/{agent.environment['TASKQUORUM_AGENT_ID']}", timeout_s=WAIT_S)
        return answer.body["status"] if answer.status == 200 else None

    def wait_for_status(self, agent: Process, status: str) -> None:
        until(lambda: self.status(agent) == status, f"the agent is {status}", WAIT_S)

    def wait_for_file(self, name: str) -> str:
        """Waits until a file in `folder` has a complete line, and returns its content."""
        path = self.folder / name
        until(lambda: path.exists() and path.read_text().endswith("\n"), f"{name} is written", WAIT_S)
        return path.read_text()

    def submit(self, data: object = None, **options: object) -> str:
        """Submits a task that is not retried, and returns its id."""
        return self.client.submit(Task(self.task_type, data, **{"retry": {"max_attempts": 1}, **options})).id

    def run(self, data: object = None, **options: object):
        return self.client.wait(self.submit(data, **options), timeout_s=WAIT_S)


@pytest.fixture(scope="module")
def patient_node() -> Iterator[Node]:
    """One node whose leases outlast the pauses of a busy machine."""
    cluster = Cluster(1)
    (node,) = cluster.nodes.values()
    node.environment["TASKQUORUM_SMALL"] = "1"
    with cluster:
        yield node


@pytest.fixture
def commands(patient_node: Node, tmp_path: Path) -> Iterator[Commands]:
    with Client(patient_node.url) as client:
        made = Commands(patient_node, client, tmp_path)
        try:
            yield made
        finally:
            stop_all(made.started)
