"""Tests how a node buffers task output. Limits must hold, and a watcher must be notified of every byte that it misses."""

import json
import random
from unittest.mock import Mock

import pytest

from taskquorum.common.output import Tail
from taskquorum.errors import BusyError
from taskquorum_server.features.output import service
from taskquorum_server.features.output.cursor import Cursor
from taskquorum_server.features.output.store import AttemptOutput, Limits, OutputStore, TaskOutput
from taskquorum_server.process.client_limits import StreamLimits


def put(store: OutputStore, task_id: str, text: str, attempt: int = 1, now: float = 0.0, revision: int = 1) -> TaskOutput:
    """Appends output to a task. The first letter of the task id is used as the tenant."""
    task = store.open(task_id.encode(), task_id[0], "", attempt, AttemptOutput(attempt, "agent"), revision)
    store.write(task, task.attempts[attempt], task.attempts[attempt].tail.end, text.encode(), now)
    return task


def chunks(cursor: Cursor, task: TaskOutput | None, ended: int, sent_nothing: bool = True) -> list[tuple]:
    messages = iter(lambda: cursor.advance(task, ended, lambda _: sent_nothing), None)
    return [tuple(json.loads(message.partition(b"data: ")[2]).values()) for message in messages if b"data: " in message]


def test_output_is_never_cut_inside_a_character() -> None:
    tail = Tail()
    tail.write(0, "a🌍é🌍".encode())
    assert tail.read(0, 4) == (0, b"a") and tail.read(2, 5) == (5, "é".encode())
    tail.trim(9)
    assert tail.read(0, 100) == (5, "é🌍".encode()) and tail.read(50, 100)[1] == b""


def test_a_full_tenant_evicts_its_own_output_and_a_full_node_evicts_from_the_largest_tenant() -> None:
    store = OutputStore(Limits(task_bytes=10, tenant_bytes=20, node_bytes=30))
    small = put(store, "b1", "x" * 4)
    tasks = [put(store, f"a{number}", "x" * 12) for number in range(3)]
    assert [task.bytes for task in (small, *tasks)] == [4, 0, 10, 10]
    third = put(store, "c1", "x" * 9)
    assert [task.bytes for task in (small, *tasks, third)] == [4, 0, 7, 10, 9]
    assert chunks(Cursor(), tasks[0], 0) == [(1, "", 12)]
    assert (store.bytes, store.bytes_received, store.bytes_evicted) == (30, 49, 19)


def test_rate_limits_apply_per_task_per_tenant_and_per_node() -> None:
    store = OutputStore(Limits(task_bytes_per_s=10, tenant_bytes_per_s=20, node_bytes_per_s=40))
    sibling, stranger = put(store, "a2", "x"), put(store, "b1", "x")
    loud = put(store, "a1", "x" * 15)
    assert [store.wait_s(task, 0) for task in (loud, sibling, stranger)] == [0.5, 0, 0]
    put(store, "a3", "x" * 9)
    assert [store.wait_s(task, 0) for task in (sibling, stranger)] == [pytest.approx(0.25), 0]
    put(store, "c1", "x" * 18)
    assert store.wait_s(stranger, 0) == pytest.approx(0.1) and store.wait_s(loud, 0.5) == 0


def test_evicted_attempts_are_reported_as_one_gap_of_unknown_size() -> None:
    store = OutputStore(Limits(task_attempts=2, tenant_attempts=3, node_attempts=4))
    store.complete_after = 0
    for attempt in (1, 2, 3, 5):
        task = put(store, "a1", str(attempt), attempt, revision=attempt)
        task.attempts[attempt].is_final = True
    assert chunks(Cursor(), task, 6) == [(1, "", None), (3, "3", 0), (5, "5", 0)]
    for name in ("b1", "a2", "a3"):
        put(store, name, "x", revision=9)
    assert (store.task(b"a1"), store.complete_after, store.bytes) == (None, 5, 3)
    for name in ("a4", "c1"):
        put(store, name, "x", revision=9)
    assert [name for name in ("a2", "a3", "a4", "b1", "c1") if store.task(name.encode()) is None] == ["a2"]
    assert chunks(Cursor(), None, 5, sent_nothing=False) == [(1, "", None)]


def test_a_new_task_with_a_reused_id_does_not_see_the_old_output() -> None:
    store = OutputStore()
    put(store, "a1", "secret")
    later = store.open(b"a1", "other", "", 1, AttemptOutput(1, "agent"), 2)
    assert (later.bytes, store.bytes, chunks(Cursor(), later, 0)) == (0, 0, [])


@pytest.mark.parametrize("seed", range(10))
def test_watchers_of_any_speed_get_each_byte_once_or_a_gap_for_it(seed: int) -> None:
    chance, store = random.Random(seed), OutputStore(Limits(task_bytes=60, tenant_bytes=100, node_bytes=150))
    names = ["a1", "a2", "a3", "b1", "c1"]
    emitted, cursors, seen = dict.fromkeys(names, b""), {name: Cursor() for name in names}, {name: [] for name in names}
    for _ in range(500):
        name, text = chance.choice(names), "".join(chance.choices("abcé🌍", k=chance.randint(1, 20)))
        task = put(store, name, text)
        emitted[name] += text.encode()
        kept = [one for one in map(store.task, map(str.encode, names)) if one is not None]
        assert store.bytes == sum(len(one.attempts[1].tail) for one in kept) <= 150 and task.bytes <= 60
        assert sum(one.bytes for one in kept if one.tenant == "a") <= 100
        if chance.random() < 0.5:
            seen[name] += chunks(cursors[name], task, 0)
    for name in names:
        offset = 0
        for _, text, dropped in seen[name] + chunks(cursors[name], store.task(name.encode()), 0):
            assert emitted[name].startswith(text.encode(), offset)
            offset += len(text.encode()) + dropped
        assert offset == len(emitted[name])


def test_watchers_beyond_a_tenants_or_the_nodes_limit_are_refused() -> None:
    output = service.OutputService(Mock(), Mock(), StreamLimits(node=3, tenant=2))
    first = Mock()
    output.add_stream(first, "a")
    output.add_stream(Mock(), "a")
    with pytest.raises(BusyError):
        output.add_stream(Mock(), "a")
    output.add_stream(Mock(), "b")
    with pytest.raises(BusyError):
        output.add_stream(Mock(), "c")
    output.remove_stream(first)
    output.remove_stream(first)
    output.add_stream(Mock(), "a")
    assert output.counters()["output_watchers"] == 3


def test_a_follower_relays_only_the_streams_for_which_it_has_files() -> None:
    output = service.OutputService(Mock(is_leader=False), Mock(), StreamLimits(relayed=1))
    output.add_stream(Mock(), "a")
    with pytest.raises(BusyError, match="open files"):
        output.add_stream(Mock(), "b")
