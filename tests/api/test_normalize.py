"""Property-based tests for submit bodies. Any input must produce either a valid command or a problem response."""

import json
from itertools import pairwise
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskquorum.common.ids import (
    is_uuid,
    new_task_id,
    uuid_bytes,
    uuid_text,
)
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.features.tasks import normalize
from taskquorum_server.http.problems import pointer
from taskquorum_server.node.commands import encode


@st.composite
def dags(draw: st.DrawFn) -> list[dict[str, Any]]:
    """Generates named tasks with arbitrary dependencies, which may form cycles."""
    count = draw(st.integers(1, 12))
    names = [f"n{number}" for number in range(count)]
    edges = st.lists(st.sampled_from(names), max_size=4)
    return [{"task_type": "t", "name": name, "dependencies": draw(edges)} for name in names]


def has_cycle(tasks: list[dict[str, Any]]) -> bool:
    left = {task["name"]: set(task["dependencies"]) for task in tasks}
    while free := [name for name, open_ in left.items() if not open_ & set(left)]:
        for name in free:
            del left[name]
    return bool(left)


@given(dags())
def test_a_graph_is_accepted_exactly_if_it_has_no_cycle(tasks: list[dict[str, Any]]) -> None:
    body = json.dumps({"tasks": tasks}).encode()
    if not has_cycle(tasks):
        submit = normalize.submit(body, "")
        fields = json.loads(encode(submit.command))["submit"]["tasks"]
        ids = dict(submit.children or ())
        assert len(set(ids.values()) | {submit.task_id}) == len(tasks) + 1
        for task, sent in zip(tasks, fields[1:], strict=True):
            assert set(sent.get("dependencies", ())) == {ids[name] for name in task["dependencies"]}
            assert sent["parent_id"] == fields[0]["id"] == submit.task_id
        return
    with pytest.raises(InvalidError) as caught:
        normalize.submit(body, "")
    assert caught.value.code == "cycle"
    cycle = caught.value.extra["cycle"]
    depends = {task["name"]: task["dependencies"] for task in tasks}
    assert cycle[0] == cycle[-1]
    for name, dependency in pairwise(cycle):
        assert dependency in depends[name]


json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), (1 << 64) - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=20,
)


@given(json_values)
def test_any_json_is_accepted_or_rejected_with_a_problem(value: Any) -> None:
    for body in (value, {"task_type": "t", "task_data": value}, {"tasks": value}, {"task_type": value}):
        try:
            submit = normalize.submit(json.dumps(body).encode(), "")
        except ProblemError as problem:
            assert problem.status in (400, 413, 422)
        else:
            assert is_uuid(submit.task_id)


@given(st.binary(max_size=200))
def test_any_bytes_are_accepted_or_rejected_with_a_problem(body: bytes) -> None:
    for text in (body, b'{"task_type":"t","task_data":' + body + b"}"):
        try:
            command = encode(normalize.submit(text, "").command)
        except ProblemError as problem:
            assert problem.status in (400, 413, 422)
        else:
            json.loads(command)


@given(json_values)
def test_the_payload_passes_byte_for_byte(value: Any) -> None:
    payload = json.dumps(value, indent=1).encode()
    command = encode(normalize.submit(b'{"task_type":"t","task_data":' + payload + b"}", "").command)
    assert payload in command


@given(st.text(max_size=20))
def test_the_body_hash_depends_on_content_but_not_on_trailing_whitespace(text: str) -> None:
    body = json.dumps({"task_type": "t", "task_data": text}).encode()
    assert normalize.body_hash(body) == normalize.body_hash(body + b"\n")
    assert normalize.body_hash(body) != normalize.body_hash(body.replace(b'"t"', b'"u"'))


@pytest.mark.parametrize(
    ("path", "wanted"),
    [
        ("$", ""),
        ("$.tasks[0].priority", "/tasks/0/priority"),
        ("$[3].requirements.capabilities[...]", "/3/requirements/capabilities"),
        ("$.a[...][0]", "/a"),
    ],
)
def test_msgspec_paths_are_converted_to_json_pointers(path: str, wanted: str) -> None:
    assert pointer(path) == wanted


def test_task_ids_are_increasing_version_7_uuids() -> None:
    ids = [new_task_id() for _ in range(20_000)]
    assert ids == sorted(set(ids))
    assert {(task_id[14], task_id[19] in "89ab") for task_id in ids} == {("7", True)}
    assert uuid_text(uuid_bytes(ids[0])) == ids[0]
    with pytest.raises(ValueError, match="UUID"):
        uuid_bytes("x" * 36)


def test_a_large_dag_is_quick_enough() -> None:
    """A chain of 10,000 tasks must be validated in linear time and without recursion."""
    tasks = [{"task_type": "t", "name": f"n{at}", "dependencies": [f"n{at - 1}"] if at else []} for at in range(10_000)]
    submit = normalize.submit(msgspec.json.encode({"tasks": tasks}), "")
    assert len(submit.children or ()) == 10_000
    tasks[0]["dependencies"] = ["n9999"]
    with pytest.raises(InvalidError, match="cycle"):
        normalize.submit(msgspec.json.encode({"tasks": tasks}), "")


@given(st.text(min_size=1, max_size=50), json_values, st.sampled_from(["", "k"]), st.booleans())
def test_writing_out_a_default_does_not_change_the_command(task_type: str, data: Any, key: str, has_id: bool) -> None:
    """The commands for a minimal task and for the same task with an explicit default differ only in the body hash."""
    task = {"task_type": task_type, "task_data": data} | ({"id": new_task_id().upper()} if has_id else {})
    texts = [msgspec.json.encode(task), msgspec.json.encode({**task, "optional": False})]
    commands: list[str] = []
    for text in texts:
        try:
            submit = normalize.submit(text, key)
        except ProblemError as problem:
            commands.append(str(problem))
            continue
        hidden = [normalize.body_hash(text)] if has_id else [normalize.body_hash(text), submit.task_id]
        command = encode(submit.command).decode()
        for one in hidden:
            command = command.replace(one, "")
        commands.append(command)
    assert commands[0] == commands[1]


def test_each_item_of_an_array_is_validated_separately() -> None:
    texts = [b'{"task_type":"t"}', b'{"task_type":"t","priority":5}', b'{"task_type":""}', b'{"task_type":"t","id":"x"}', b"{"]
    taken = normalize.batch(texts)
    assert [getattr(item, "code", "") for item in taken] == ["", "", "invalid", "invalid", "malformed_json"]
    assert [item.base for item in taken if isinstance(item, normalize.Submit)] == ["/0", "/1"]
