"""Tests that a node does not keep a copy of a large event for each slow reader, and that each reader still receives all of it."""

import http.client
import json
import socket
import sys
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.by_hand import HandAgent
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(sys.platform != "linux", reason="reads the node's memory from /proc")]

SUBMIT = "/tasks/distributed"
READERS = 100
QUESTIONS = 16
LARGE = "".join(f"{number:08}" for number in range(125_000))
GROWN_MIB_MAX = 60
"""The limit on the growth of a node's peak memory.

It leaves room for the stored value and the connections' buffers, but not for a copy for each reader, which would take 95 MiB.
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3, settings="small = true\n") as cluster:
        yield cluster


def memory_mib(node: Node, field: str) -> int:
    lines = Path(f"/proc/{node.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) >> 10 for line in lines if line.startswith(field))


class Readers(ExitStack):
    """Starts a task, and simulates slow clients that request it from `node` but do not read the response."""

    def __init__(self, leader: Node, node: Node, name: str, count: int = READERS) -> None:
        super().__init__()
        self.leader, self.node, self.name, self.count = leader, node, name, count
        self.sockets: list[socket.socket] = []
        self.submitted = {"task_type": name, "idempotency_key": name}
        self.task = leader.call("POST", SUBMIT, self.submitted).body["id"]
        self.agent = HandAgent(leader, name, [name])
        [self.attempt] = self.agent.take()
        self.agent.report(self.attempt, "start")
        self._before = {one.name: memory_mib(one, "VmRSS") for one in (leader, node)}
        for one in (leader, node):
            Path(f"/proc/{one.pid}/clear_refs").write_text("5")  # Resets the peak.

    def connect(self, path: str, body: object = None) -> None:
        text = "" if body is None else json.dumps(body)
        head = f"Host: {self.node.host}\r\nContent-Type: application/json\r\nContent-Length: {len(text)}"
        for _ in range(self.count):
            one = self.enter_context(socket.socket())
            # Shrink the receive buffer and the segment size. With the defaults for loopback, the kernel would buffer the whole
            # event, and the node would never see a slow reader.
            one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            one.settimeout(30)
            one.connect((self.node.host, self.node.http_port))
            one.sendall(f"{'POST' if text else 'GET'} /api/v1{path} HTTP/1.1\r\n{head}\r\n\r\n{text}".encode())
            self.sockets.append(one)
        self.node.call("GET", f"{SUBMIT}/{self.task}", timeout_s=30)

    def stream(self, path: str) -> None:
        self.connect(path)
        for one in self.sockets:
            one.recv(1, socket.MSG_PEEK)

    def complete(self) -> None:
        self.agent.report(self.attempt, "complete", result=LARGE)

    def grown_mib(self) -> int:
        """Waits until the event has begun to arrive at every reader, and returns the largest growth of a node's peak memory."""
        until(lambda: all(b"00000001" in one.recv(8192, socket.MSG_PEEK) for one in self.sockets), "the event arrives", 30)
        return max(memory_mib(one, "VmHWM") - self._before[one.name] for one in (self.leader, self.node))

    def response(self, number: int) -> http.client.HTTPResponse:
        response = http.client.HTTPResponse(self.sockets[number])
        response.begin()
        return response


def follow(readers: Readers) -> None:
    readers.stream(f"/tasks/{readers.task}/follow")
    readers.complete()


def follow_late(readers: Readers) -> None:
    readers.complete()
    readers.stream(f"/tasks/{readers.task}/follow")


def follow_questions(readers: Readers) -> None:
    agent = HandAgent(readers.leader, f"{readers.name}-child", [f"{readers.name}-child"])
    readers.agent.report(readers.attempt, "expand", tasks=[{"task_type": agent.name}] * QUESTIONS)
    readers.agent.report(readers.attempt, "complete")
    for _ in range(QUESTIONS):
        [child] = agent.take()
        agent.report(child, "start")
        agent.report(child, "suspend", name="q", prompt="Go on?", schema={"description": LARGE[:62_000]})
    readers.stream(f"/tasks/{readers.task}/follow?descendants=true")


def watch_key(readers: Readers) -> None:
    readers.stream(f"/watch?kinds=kv&prefix={readers.name}")
    readers.leader.call("PUT", f"/state/{readers.name}", {"value": LARGE})


def watch_key_late(readers: Readers) -> None:
    revision = readers.leader.call("PUT", f"/state/{readers.name}", {"value": LARGE}).headers["taskquorum-revision"]
    readers.stream(f"/watch?kinds=kv&from_revision={revision}")


def changed_tasks(readers: Readers) -> None:
    readers.stream("/tasks/changes")
    readers.leader.call("POST", SUBMIT, {"task_type": "unserved", "task_data": LARGE})


def get_task(readers: Readers) -> None:
    readers.connect(f"{SUBMIT}/{readers.task}?wait_ms=30000")
    readers.complete()


def wait_for_tasks(readers: Readers) -> None:
    readers.connect("/tasks/wait", {"ids": [readers.task], "wait_ms": 30_000})
    readers.complete()


def submit_and_wait(readers: Readers) -> None:
    readers.connect(f"{SUBMIT}?wait_ms=30000", readers.submitted)
    readers.complete()


def large_line(response: http.client.HTTPResponse) -> Any:
    line = next(line for line in response if len(line) > len(LARGE))
    assert LARGE.encode() in line
    return json.loads(line.removeprefix(b"data: "))


@pytest.mark.parametrize(
    "send", [follow, follow_late, watch_key, watch_key_late, changed_tasks, get_task, wait_for_tasks, submit_and_wait]
)
@pytest.mark.slow_cases
def test_slow_readers_share_one_copy(cluster: Cluster, send: Callable[[Readers], None]) -> None:
    with Readers(cluster.leader(), cluster.leader(), send.__name__) as readers:
        send(readers)
        assert readers.grown_mib() < GROWN_MIB_MAX
        assert large_line(readers.response(0)) and large_line(readers.response(-1))


def test_waits_for_different_lists_share_a_result(cluster: Cluster) -> None:
    with Readers(cluster.leader(), cluster.leader(), "lists", 1) as readers:
        agent, lists = HandAgent(readers.leader, "lists-small", ["lists-small"]), []
        for number in range(READERS):
            small = readers.leader.call("POST", SUBMIT, {"task_type": agent.name}).body["id"]
            [attempt] = agent.take()
            agent.report(attempt, "start")
            agent.report(attempt, "complete", result=number)
            lists.append([small, readers.task, str(uuid.uuid4())][: 2 + number % 2])
            readers.connect("/tasks/wait", {"ids": lists[-1], "wait_ms": 30_000})
        readers.complete()
        assert readers.grown_mib() < GROWN_MIB_MAX
        for number in (0, READERS - 1):
            shown = json.load(readers.response(number))
            assert [item["result"] for item in shown["items"]] == [number, LARGE]
            assert (shown["unknown"], shown["left"]) == (lists[number][2:], 0)


def test_a_relaying_node_keeps_no_copies_and_ends_the_stream_after_the_result(cluster: Cluster) -> None:
    with Readers(cluster.leader(), cluster.follower(), "relayed") as readers:
        follow(readers)
        assert readers.grown_mib() < GROWN_MIB_MAX
        for number in range(0, READERS, 9):
            response = readers.response(number)
            assert large_line(response)["result"] == LARGE and response.read() == b"\n"


@pytest.mark.slow
def test_followers_share_the_questions_of_descendants(cluster: Cluster) -> None:
    with Readers(cluster.leader(), cluster.leader(), "asked", 2 * READERS) as readers:
        follow_questions(readers)
        assert readers.grown_mib() < 2 * GROWN_MIB_MAX
        lines = (line for line in readers.response(0) if line.startswith(b'data: {"type":"question"'))
        assert all(json.loads(next(lines)[6:])["schema"] == {"description": LARGE[:62_000]} for _ in range(QUESTIONS))
