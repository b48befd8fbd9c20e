"""Tests the Python interface of the Rust extension by making each kind of call on one real node.

These tests check the values that cross the language boundary. The cluster tests cover groups of several nodes.
"""

from __future__ import annotations

import json
import select
import struct
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from taskquorum_server import _native
from taskquorum_server._native import Notice, ProposalEnd, Refusal, TaskStatus
from taskquorum_server.node import commands as cmd
from taskquorum_server.scheduling.columns import IN_GANG, PREEMPTIBLE
from tests.support.waiting import TIMEOUT_S, until


class Running:
    """A running node, with helpers that wait for its notifications."""

    def __init__(self, data_dir: Path) -> None:
        self.native = _native.Node(json.dumps({"node_id": "n1", "data_dir": str(data_dir)}).encode())
        self.native.start()
        self.seen: list[tuple[Any, ...]] = []
        self.until(lambda notice: notice[0] == Notice.LEADER and notice[3])

    def until(self, wanted: Callable[[tuple[Any, ...]], bool]) -> tuple[Any, ...]:
        """Waits for the first notification that matches `wanted`. Other notifications are kept in `seen` for later calls."""
        for at, notice in enumerate(self.seen):
            if wanted(notice):
                return self.seen.pop(at)
        end = time.monotonic() + TIMEOUT_S
        while time.monotonic() < end:
            select.select([self.native.notify_fd()], [], [], 0.2)
            taken = self.native.drain(1)
            if taken and wanted(taken[0]):
                return taken[0]
            self.seen += taken
        raise AssertionError(f"the expected notification did not arrive; received {self.seen}")

    def propose(self, *commands: cmd.Command) -> list[_native.Outcome]:
        token = self.native.propose(b"[%b]" % b",".join(map(cmd.encode, commands)), 5_000)
        _, _, failure, _, outcomes = self.until(lambda notice: notice[:2] == (Notice.PROPOSED, token))
        assert failure == 0
        return list(outcomes)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Running]:
    running = Running(tmp_path)
    yield running
    assert running.native.stop(10_000)


def register(node: Running, agent_id: str = "a") -> int:
    """Registers an agent and returns its agent_epoch."""
    [outcome] = node.propose(cmd.RegisterAgent(agent_id, node_id="n1", capabilities={"nlp": 8_000}))
    return outcome.agent_epoch


def submit(node: Running, payload: Any = None, **fields: Any) -> uuid.UUID:
    task_id = uuid.uuid4()
    task = cmd.TaskSpec(str(task_id), "t", msgspec.Raw(json.dumps(payload)), cmd.RetryPolicy(3), **fields)
    [outcome] = node.propose(cmd.Submit("default", [task], body_hash="00" * 16))
    assert outcome.refusal == 0 and outcome.ids == [task_id.bytes]
    return task_id


def assign(node: Running, task_id: uuid.UUID) -> _native.PolicyBatch:
    """Assigns a task in place of the scheduler, and returns the batch that the scheduler would have received."""
    batch = node.native.policy_wait(5_000)
    assert batch is not None and batch.leader and len(batch) == len(batch.column("op")[1]) > 0
    [agent] = json.loads(batch.objects("agents"))
    columns = struct.pack("<I", 0), struct.pack("<I", agent["agent"]), struct.pack("<Q", agent["agent_epoch"])
    node.native.policy_assign(batch.term, task_id.bytes, *columns, struct.pack("<6h", 1, 2, 3, 4, 5, -6))
    return batch


def poll(node: Running, agent_id: str, held: list[Any]) -> tuple[bytes, bytes]:
    """Returns the assignments and commands that a poll by the agent would receive."""
    return node.native.agent_stream(agent_id, 0, json.dumps(held).encode(), "").poll(10, True)[1:3]


def test_the_scheduler_receives_limits_and_can_revoke_an_attempt(node: Running) -> None:
    register(node)
    node.native.watch_agent("a", True)
    task_id = submit(node, preemptible=True, start=cmd.StartRules(concurrency=cmd.Concurrency("k", 2), gang=cmd.Gang("g", 1)))
    batch = assign(node, task_id)
    assert json.loads(batch.objects("limits")) == [{"limit": 1, "key": 1, "max": 2, "rate": 0, "per_minute": 0}]
    assert json.loads(batch.objects("gangs")) == [{"gang": 1, "size": 1}]
    assert [batch.column(name) for name in ("limit", "gang")] == [("<u4", b"\1\0\0\0")] * 2
    assert batch.column("flags") == ("<u2", (PREEMPTIBLE | IN_GANG).to_bytes(2, "little"))
    node.until(lambda notice: notice[0] == Notice.AGENT)
    epoch, agent = struct.pack("<I", 1), struct.pack("<I", 0)
    node.native.policy_revoke(batch.term, task_id.bytes, epoch, agent, b"\x00")
    node.until(lambda notice: notice[0] == Notice.AGENT)
    assignments, commands = poll(node, "a", [[str(task_id), 1]])
    assert json.loads(assignments) == []
    assert json.loads(commands) == [{"kind": "revoke", "task_id": str(task_id), "epoch": 1, "reason": "preempted"}]
    with pytest.raises(ValueError, match="needs a valid reason"):
        node.native.policy_revoke(batch.term, task_id.bytes, epoch, agent, b"\x09")


def test_a_clone_gets_the_payload_of_its_task(node: Running) -> None:
    register(node)
    task_id = submit(node, payload={"n": 1}, idempotent=True)
    node.native.watch_agent("a", True)
    node.native.watch_agent("b", True)
    batch = assign(node, task_id)
    node.until(lambda notice: notice == (Notice.AGENT, "a", False, task_id.bytes))
    node.propose(cmd.Start(str(task_id), 1, "a"))
    agent_epoch = register(node, "b")
    second = node.native.policy_wait(5_000)
    while not (second and json.loads(second.objects("agents"))):
        second = node.native.policy_wait(5_000)
    [agent] = json.loads(second.objects("agents"))
    columns = struct.pack("<I", 1), struct.pack("<I", agent["agent"]), struct.pack("<Q", agent_epoch)
    node.native.policy_clone(batch.term, task_id.bytes, *columns, bytes(12))
    node.until(lambda notice: notice[:2] == (Notice.AGENT, "b") and notice[3])
    assignments, _ = poll(node, "b", [])
    [clone] = json.loads(assignments)
    assert clone["task_id"] != str(task_id) and clone["task_data"] == {"n": 1}
    node.propose(cmd.Complete(clone["task_id"], 1, "b", result=msgspec.Raw(b"2")))
    assert node.native.task_result(task_id.bytes)[1:] == (TaskStatus.COMPLETED, b"2")


def test_an_agent_stream_sends_the_changes_named_in_notifications(node: Running) -> None:
    agent_epoch = register(node)
    stream = node.native.agent_stream("a", agent_epoch, b"[]", "")
    assert stream.read(1 << 20) == (b"", False, None, "")
    node.native.watch_agent("a", True)
    task_id = submit(node, payload={"n": 1})
    assign(node, task_id)
    _, _, *news = node.until(lambda notice: notice[0] == Notice.AGENT)
    stream.note(*news)
    lines, *rest = stream.read(1 << 20)
    assert (json.loads(lines)["assign"]["task_id"], rest) == (str(task_id), [False, None, ""])
    stream.note(True, None)
    assert stream.read(1 << 20)[0] == b""
    register(node)
    assert stream.read(1 << 20)[3] == ""
    stream.note(*node.until(lambda notice: notice[0] == Notice.AGENT)[2:])
    assert stream.read(1 << 20)[3] == "stale_agent"
    with pytest.raises(ValueError, match="16"):
        stream.note(False, b"x")


def until_status(node: Running, wanted: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
    """Polls the node's status, which is refreshed every 50 ms, until `wanted` returns true."""
    return until(lambda: wanted(status := json.loads(node.native.status())) and status, "the node has the expected status")


def test_a_task_is_submitted_assigned_and_completed(node: Running) -> None:
    register(node)
    node.native.watch_agent("a", True)
    task_id = submit(node, payload={"n": 1})
    node.native.watch_task(task_id.bytes, True)
    assign(node, task_id)
    assert node.until(lambda notice: notice[0] == Notice.AGENT) == (Notice.AGENT, "a", False, task_id.bytes)
    assignments, commands = poll(node, "a", [])
    [assignment] = json.loads(assignments)
    assert (assignment["task_id"], assignment["epoch"], assignment["task_data"]) == (str(task_id), 1, {"n": 1})
    assert json.loads(commands) == []
    [outcome] = node.propose(cmd.Complete(str(task_id), 1, "a", result=msgspec.Raw(b'{"ok": true}')))
    assert outcome.status == TaskStatus.COMPLETED
    node.until(lambda notice: notice == (Notice.TASK, task_id.bytes, TaskStatus.COMPLETED))
    assert node.native.task_result(task_id.bytes)[1:] == (TaskStatus.COMPLETED, b'{"ok": true}')


def test_the_statuses_and_results_of_many_tasks_are_read_in_one_call(node: Running) -> None:
    """Of a completed, an unknown and a ready task, only the ready task is unfinished and only the completed task has a result."""
    register(node)
    done = submit(node)
    node.native.watch_agent("a", True)
    assign(node, done)
    node.until(lambda notice: notice[0] == Notice.AGENT)
    node.propose(cmd.Complete(str(done), 1, "a", result=msgspec.Raw(b"[1]")))
    unknown, ready = uuid.uuid4().bytes, submit(node).bytes
    left, (_, items, count) = node.native.unsettled(done.bytes + ready + unknown, 1 << 20)
    assert (left, items, count) == (2, b"", 0)
    left, checked = node.native.unsettled(done.bytes + unknown, 1 << 20)
    assert left == 0
    for _, items, count in (checked, node.native.completed(done.bytes + ready, 1 << 20)):
        assert (count, json.loads(items)) == (1, {"id": str(done), "status": "completed", "result": [1]})
    with pytest.raises(ValueError, match="16 bytes"):
        node.native.unsettled(b"short", 0)


def test_user_json_is_preserved_byte_for_byte(node: Running) -> None:
    task_id = uuid.uuid4()
    payload = b'{"kept" : [1.50, 1e400, "\\ud83d\\ude00"],  "deep":' + b"[" * 500 + b"]" * 500 + b"}"
    command = b'[{"submit":{"tenant":"default","tasks":[{"id":"%s","task_type":"t","payload":%s}]}}]'
    token = node.native.propose(command % (str(task_id).encode(), payload), 5_000)
    node.until(lambda notice: notice[:3] == (Notice.PROPOSED, token, 0))
    _, task = node.native.task(task_id.bytes, False, False)
    assert task is not None and b'"task_data":' + payload + b"," in task
    _, _, rows = node.native.raft_log(1, 100)
    assert any(payload in row for row in rows)


def test_every_command_with_every_field_has_an_outcome(node: Running) -> None:
    """Proposes the sample commands of `tests/server/test_commands.py`. A rejection also counts as an outcome."""
    commands = (Path(__file__).resolve().parents[2] / "rust/codec/testdata/commands.json").read_bytes()
    token = node.native.propose(commands, 5_000)
    _, _, end, _, outcomes = node.until(lambda notice: notice[:2] == (Notice.PROPOSED, token))
    assert end == ProposalEnd.APPLIED and len(outcomes) == len(json.loads(commands))


@pytest.mark.parametrize(
    "commands",
    [
        b"",
        b"{}",
        b"[]",
        b'[{"nope":{}}]',
        b'[{"retry":{"task_id":"x"}}]',
        b'[{"retry":{"task_id":"","more":1}}]',
        b'[{"retry":{}}] x',
    ],
)
def test_anything_but_an_array_of_commands_raises_value_error(node: Running, commands: bytes) -> None:
    with pytest.raises(ValueError):
        node.native.propose(commands, 1_000)


def test_a_rejection_includes_a_reason(node: Running) -> None:
    [outcome] = node.propose(cmd.Cancel(str(uuid.uuid4())))
    assert outcome.refusal == Refusal.NOT_FOUND and outcome.detail


def test_reads_of_unknown_objects_return_none(node: Running) -> None:
    native, nobody = node.native, uuid.uuid4().bytes
    for read in (native.task_events, native.task_graph):
        assert read(nobody)[1] is None
    assert native.task(nobody, True, True)[1] is None
    assert native.task_logs(nobody, 0)[1] is None
    assert native.task_result(nobody)[1:] == (-1, None)
    assert native.task_status(nobody)[1] == -1
    assert native.agent("nobody")[1] is None
    assert native.agent_epoch("nobody")[1:] == (Notice.PROPOSED, -1)
    assert native.key("default", "k")[1:] == (None, 0)
    with pytest.raises(ValueError):
        native.task(b"short", False, False)
    with pytest.raises(ValueError):
        native.tasks(b'{"tenant":"default","limit":10,"cursor":"00"}')


def test_a_written_key_can_be_read_and_produces_an_event(node: Running) -> None:
    node.native.watch_events(True)
    [outcome] = node.propose(cmd.PutKey("default", "k", msgspec.Raw(b"[1]")))
    revision = outcome.key_revision
    node.until(lambda notice: notice[0] == Notice.EVENTS and notice[1] >= revision)
    _, key, key_revision = node.native.key("default", "k")
    assert key is not None and json.loads(key)["value"] == [1] and key_revision == revision
    newest, oldest, rows = node.native.events(revision, 10)
    assert oldest <= revision <= newest and json.loads(dict(rows)[revision])[0]["type"] == "put"


def test_reads_heartbeats_and_snapshots_complete(node: Running) -> None:
    agent_epoch = register(node)
    token = node.native.read_index(5_000)
    assert node.until(lambda notice: notice[:2] == (Notice.READABLE, token)) == (Notice.READABLE, token, True)
    token = node.native.beat([("a", agent_epoch, (1, 2, 3)), ("a", agent_epoch + 1, None), ("nobody", 1, None)], 5_000)
    beats = [node.until(lambda notice, at=at: notice[:2] == (Notice.BEATEN, token + at)) for at in range(3)]  # type: ignore[misc]
    assert beats[0][2] > 0 and not beats[0][4]
    assert beats[1][2] == 0 and beats[1][4]
    assert beats[2][2] == 0 and beats[2][5]
    token = node.native.snapshot()
    assert node.until(lambda notice: notice[:2] == (Notice.DONE, token))[2]


def test_the_cursor_of_a_task_page_leads_to_the_next_page(node: Running) -> None:
    ids = [str(submit(node)) for _ in range(5)]
    query = {"tenant": "default", "limit": 2, "count": True}
    seen: list[str] = []
    cursor = None
    for _ in range(3):
        _, items, cursor, count = node.native.tasks(json.dumps({**query, "cursor": cursor}).encode())
        assert count == 5
        seen += [item["id"] for item in json.loads(items)]
    assert cursor is None and sorted(seen) == sorted(ids)


def test_status_and_counters_are_json(node: Running) -> None:
    register(node)
    # A node that has just started becomes healthy at the first tick after it has caught up, which can follow its first write.
    status = until_status(node, lambda status: status["live_agents"] == 1 and status["quorum"]["healthy"] > 0)
    assert status["leader"] == "n1" and status["quorum"] == {"voters": 1, "healthy": 1, "has_quorum": True}
    assert [(member["node_id"], member["node_role"]) for member in status["nodes"]] == [("n1", "leader")]
    assert json.loads(node.native.counters())["fsync_us"]["count"] > 0


def test_columns_of_different_lengths_are_refused(node: Running) -> None:
    with pytest.raises(ValueError):
        node.native.policy_assign(1, bytes(16), bytes(4), bytes(4), bytes(8), bytes(10))
    with pytest.raises(ValueError):
        node.native.policy_assign(1, bytes(15), b"", b"", b"", b"")


def test_nothing_runs_before_start_and_a_directory_has_one_owner(tmp_path: Path) -> None:
    config = json.dumps({"node_id": "n1", "data_dir": str(tmp_path)}).encode()
    first = _native.Node(config)
    with pytest.raises(_native.NativeError, match="has not been started"):
        first.drain(1)
    with pytest.raises(_native.NativeError, match="in use"):
        _native.Node(config)
    with pytest.raises(_native.NativeError, match="no_such_field"):
        _native.Node(b'{"no_such_field":1}')


def test_stop_ends_the_schedulers_wait_and_a_restart_keeps_the_tasks(tmp_path: Path) -> None:
    node = Running(tmp_path)
    task_id = submit(node)
    while node.native.policy_wait(0) is not None:
        pass
    ended = threading.Event()

    def wait(native: _native.Node) -> None:
        while native.policy_wait(60_000) is not None:
            pass  # A batch may still be in flight when the wait starts.
        ended.set()

    waiter = threading.Thread(target=wait, args=(node.native,))
    waiter.start()
    assert node.native.stop(10_000)
    assert ended.wait(10)
    waiter.join(10)
    with pytest.raises(_native.Busy):
        node.native.read_index(1_000)
    del node, waiter
    again = Running(tmp_path)
    assert again.native.task_status(task_id.bytes)[1] >= 0
    assert again.native.stop(10_000)
