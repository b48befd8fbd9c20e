"""Tests that the Rust fast path for step requests builds the same commands as Python, and declines unusual requests."""

import json

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from taskquorum_server.features.steps import records
from taskquorum_server.features.steps.schema import RecordBody, RecordsBody
from taskquorum_server.node import commands as cmd

TASK = "018f0000-0000-7000-8000-00000000000a"
RECORD = {"kind": "step", "name": "a", "key": "", "n": 0, "status": "completed", "called_after": 0, "notes": {}}
REQUEST = {"agent_id": "agent", "epoch": 1, "generation": 0, "sequence": 1, "steps": [RECORD]}

names = st.text('aé漢 /"\\\0', max_size=3) | st.sampled_from(["a", "x" * 255, "x" * 256, "é" * 200])
numbers = st.sampled_from([0, 1, 7, (1 << 32) - 1, 1 << 32, (1 << 63) - 1, 1 << 63, -1, 1.0, "1", None, True])
values = st.recursive(st.none() | names | st.integers(-5, 1 << 65), lambda inner: st.lists(inner) | st.dictionaries(names, inner))
record_changes = {
    "kind": st.sampled_from(["step", "effect", "sleep", "unspecified", None]),
    "status": st.sampled_from(["completed", "begun", "open", "failed", "cancel", "called", None]),
    "name": names,
    "key": names,
    "n": numbers,
    "round": numbers,
    "called_after": numbers,
    "advances": st.sampled_from([True, False, None, 1]),
    "result": values,
    "notes": values | st.just({"long": "x" * 2_048}),
    "parent": st.none() | st.fixed_dictionaries({"name": names, "key": names, "n": numbers}),
    "cost": st.none() | st.dictionaries(names, numbers, max_size=2),
    "unknown": st.none(),
}
request_changes = {
    "agent_id": names,
    "epoch": numbers,
    "sequence": numbers,
    "task_id": st.sampled_from([None, TASK.upper(), "a"]),
}


def changes(fields):
    change = st.sampled_from(sorted(fields)).flatmap(lambda name: st.tuples(st.just(name), fields[name]))
    return st.lists(change, max_size=2).map(dict)


def without_defaults(value, name=""):
    if isinstance(value, list):
        return [*map(without_defaults, value)]
    if not isinstance(value, dict) or name in ("result", "notes", "cost"):
        return value
    kept = {key: one for key, one in value.items() if one not in (0, "", "completed") or key in ("result", "name")}
    return {key: without_defaults(one, key) for key, one in kept.items()}


@settings(max_examples=600, derandomize=True, deadline=None)
@given(st.lists(changes(record_changes), max_size=2), changes(request_changes), st.booleans())
@pytest.mark.slow
def test_rust_gives_the_commands_that_python_gives(steps, fields, is_batch):
    request = REQUEST | {"steps": [RECORD | one for one in steps]} | ({"task_id": TASK} if is_batch else {}) | fields
    body = json.dumps({"items": [request, request]} if is_batch else request, ensure_ascii=False).encode()
    if (usual := records.UsualRecords.of(body, None if is_batch else TASK)) is None:
        return
    # Only a question needs the node, and Rust leaves all questions to Python.
    if is_batch:
        commands = [records.command_of(None, item.task_id, item) for item in msgspec.json.decode(body, type=RecordsBody).items]
    else:
        commands = [records.command_of(None, TASK, msgspec.json.decode(body, type=RecordBody))]
    assert without_defaults(json.loads(b"[%b]" % usual.encoded())) == without_defaults(
        json.loads(b"[%b]" % cmd.encode_all(commands))
    )
    assert [(one.task_id, one.agent_id) for one in usual] == [(one.task_id, one.agent_id) for one in commands]


@pytest.mark.parametrize(
    ("change", "is_usual"),
    [
        ({"result": {"text": 'a "quoted"\nline'}, "cost": {"tokens": 5}, "advances": True}, True),
        ({"kind": "effect", "status": "begun", "name": "größe", "parent": {"name": "b", "key": "c", "n": 1}}, True),
        ({"name": "a\0"}, False),
        ({"result": 1 << 64}, False),
        ({"result": "x" * (256 << 10)}, False),
        ({"cost": {"money": "0.5 USD"}}, False),
    ],
)
def test_which_records_rust_converts(change, is_usual):
    body = json.dumps(REQUEST | {"steps": [RECORD | change]}, ensure_ascii=False).encode()
    assert (records.UsualRecords.of(body, TASK) is not None) == is_usual
