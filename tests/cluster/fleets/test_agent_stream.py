"""Tests an agent's stream on three real nodes. After any failure, the assignment arrives and the result is counted once."""

import http.client
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.fault_suites.raw_agent import RawAgent
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3

NODE_SETTINGS = "[node]\nheartbeat_ms = 20000\n"
"""With the default interval, an agent is suspected and gets no new tasks 1.4 s after its last heartbeat."""


class StreamAgent(RawAgent):
    """An agent that reports the attempts it holds only when it opens its stream."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(list(cluster.nodes.values()), name, name)
        self.seq = 0

    def beat(self) -> None:
        assert self.ask("POST", f"/agents/{self.name}/heartbeat", {"agent_epoch": self.agent_epoch}).status == 200

    def start(self, given: dict[str, Any]) -> None:
        """Reports the start of an attempt, because an assignment that is not started is revoked after two seconds."""
        answer = self.ask("POST", f"/tasks/{given['task_id']}/start", {"agent_id": self.name, "epoch": given["epoch"]})
        assert answer.status == 200, answer.raw

    def report(self, *results: dict[str, Any]) -> list[dict[str, Any]]:
        """Reports the results and returns the server's verdict on each of them."""
        done = [{"status": "completed", "result": 1, **one} for one in results]
        answer = self.ask("POST", f"/agents/{self.name}/report", {"agent_epoch": self.agent_epoch, "results": done})
        assert answer.status == 200, answer.raw
        shown: list[dict[str, Any]] = answer.body["results"]
        return shown

    @contextmanager
    def stream(self, node: Node, *held: dict[str, Any]) -> Iterator[Iterator[dict[str, Any]]]:
        """Opens the agent's stream and yields its lines, without pings. The connection is closed when the block ends."""
        self.seq += 1
        body = {"agent_epoch": self.agent_epoch, "seq": self.seq, "held": held}
        connection = http.client.HTTPConnection(node.host, node.http_port, timeout=10)
        path, headers = f"/api/v1/agents/{self.name}/stream", {"Content-Type": "application/json"}
        connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        assert response.status == 200
        try:
            yield (line for line in map(json.loads, response) if "ping" not in line)
        finally:
            response.close()
            connection.close()


def attempt(line: dict[str, Any]) -> dict[str, Any]:
    """Returns the task id and epoch from an assignment line."""
    return {"task_id": line["assign"]["task_id"], "epoch": line["assign"]["epoch"]}


def submit(cluster: Cluster, task_type: str) -> str:
    answer = cluster.leader().call("POST", "/tasks/distributed", {"task_type": task_type, "task_data": "x"})
    assert answer.status == 202
    task_id: str = answer.body["id"]
    return task_id


def test_a_cut_connection_loses_no_assignment(shared: Cluster) -> None:
    """An assignment is sent again on a new connection, unless the agent reports that it already holds the attempt.

    A result that is reported twice is counted once.
    """
    first, second, _ = shared.nodes.values()
    agent = StreamAgent(shared, "cut")
    agent.register()
    with agent.stream(first) as lines:
        task_id = submit(shared, "cut")
        agent.start(given := attempt(next(lines)))
    assert given == {"task_id": task_id, "epoch": 1}
    agent.beat()
    with agent.stream(second) as lines:
        assert attempt(next(lines)) == given
    with agent.stream(first, given) as lines:
        following = submit(shared, "cut")
        assert attempt(next(lines))["task_id"] == following
        assert [one["accepted"] for one in agent.report(given)] == [True]
        assert [one["accepted"] for one in agent.report(given)] == [True]
    assert shared.leader().call("GET", f"/tasks/distributed/{task_id}").body["status"] == "completed"


def test_an_assignment_survives_the_node_that_sent_it(cluster: Cluster) -> None:
    """The leader is killed after it has sent an assignment, which ends the stream. Another node sends the assignment again."""
    agent = StreamAgent(cluster, "killed")
    agent.register()
    leader = cluster.leader()
    with agent.stream(leader) as lines:
        submit(cluster, "killed")
        agent.start(given := attempt(next(lines)))
        leader.kill()
        with pytest.raises((http.client.HTTPException, ConnectionError, StopIteration)):
            next(lines)
    agent.beat()
    with agent.stream(cluster.alive[0]) as lines:
        assert attempt(next(lines)) == given
    assert [one["accepted"] for one in agent.report(given)] == [True]


@pytest.mark.parametrize("channel", ["stream", "poll"])
def test_a_task_that_is_cancelled_before_it_is_sent_ends_without_its_grace_period(shared: Cluster, channel: str) -> None:
    node = shared.follower()
    agent = StreamAgent(shared, f"early-{channel}")
    agent.register()
    path = f"/tasks/distributed/{(task_id := submit(shared, agent.name))}"
    until(lambda: node.call("GET", path).body["status"] == "assigned", "the task is assigned")
    assert node.call("POST", f"/tasks/{task_id}/cancel", {"grace_ms": 600_000}).status < 300

    def is_cancelled() -> bool:
        return node.call("GET", path).body["status"] == "cancelled"

    if channel == "poll":
        answer = node.call("POST", f"/agents/{agent.name}/poll", {"agent_epoch": agent.agent_epoch, "wait_ms": 0})
        assert (answer.body["assignments"], answer.body["commands"]) == ([], [])
        until(is_cancelled, "the task has ended")
    else:
        with agent.stream(node) as lines:
            until(is_cancelled, "the task has ended")
            following = submit(shared, agent.name)
            assert attempt(next(lines))["task_id"] == following
