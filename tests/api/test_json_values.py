"""Tests that any JSON accepted by the server is stored unchanged and has the same value for every parser."""

import json
import re
from typing import Any

import msgspec
import orjson
import pytest
from hypothesis import example, given, seed, settings
from hypothesis import strategies as st

from taskquorum.errors import ProblemError
from taskquorum_server.features.agents.schema import FailBody
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.http import bodies
from taskquorum_server.node.commands import encode

from .fake import Api

digits = st.integers(0, 40).flatmap(lambda count: st.text("0123456789", min_size=count, max_size=count))
numbers = st.builds(
    "".join,
    st.tuples(
        st.sampled_from(["", "-"]),
        st.one_of(st.just("0"), st.builds("{}{}".format, st.sampled_from("123456789"), digits)),
        st.one_of(st.just(""), st.builds(".{}0".format, digits)),
        st.one_of(
            st.just(""), st.builds("{}{}{}".format, st.sampled_from("eE"), st.sampled_from(["", "+", "-"]), st.integers(0, 400))
        ),
    ),
)
texts = st.text().map(json.dumps) | st.text(st.characters(exclude_categories=["Cs"])).map(
    lambda text: json.dumps(text, ensure_ascii=False)
)
scalars = st.sampled_from(["null", "true", "false", "1.7976931348623157e308", "18446744073709551615"]) | numbers | texts
documents = st.recursive(
    scalars,
    lambda inner: (
        st.lists(inner, max_size=4).map(lambda items: "[" + " ,\r\n".join(items) + "]")
        | st.lists(st.tuples(texts, inner), max_size=4).map(lambda items: "{" + ",".join(f"{k}: {v}" for k, v in items) + "}")
    ),
    max_leaves=12,
)
"""Generates JSON text rather than Python values, to cover the ways in which other languages may write it."""


@seed(20)
@given(documents)
@example('"\\u0000"')
@example("18446744073709551616")
@example("1e400")
@example('{"a": 1, "a": 2}')
def test_accepted_json_has_the_same_value_for_every_parser(text: str) -> None:
    """The SDK parses with orjson, and the standard json module represents all other parsers."""
    body = b'{"task_type":"t","task_data":' + text.encode() + b"}"
    try:
        command = encode(normalize.submit(body, "").command)
    except ProblemError as problem:
        assert problem.code in ("number_out_of_range", "malformed_json")
        assert problem.field is not None and problem.field.startswith("/task_data")
        assert re.search(r"[0-9]{19}|[eE]\+?[0-9]{2}|\\ud[89a-f]", text)
        return
    sent = msgspec.json.decode(command, type=dict[str, Any])["submit"]["tasks"][0]
    raw = msgspec.json.decode(command, type=dict[str, dict[str, msgspec.Raw]])["submit"]["tasks"]
    assert text.encode() in bytes(raw)
    assert repr(orjson.loads(text)) == repr(json.loads(text)) == repr(sent["payload"])


@pytest.mark.parametrize(
    ("method", "path", "body", "field"),
    [
        ("PUT", "/state/k", b'{"value":{"n":1e400}}', "/value/n"),
        ("POST", "/txn", b'{"then":[{"put":{"key":"k","value":[1e400]}}]}', "/then/0/put/value/0"),
        ("POST", "/signals/s", b"[1e400]", "/0"),
        ("PUT", "/templates/t", b'{"graph":{"tasks":[{"task_type":"t","task_data":1e400}]}}', "/graph/tasks/0/task_data"),
        ("PUT", "/schedules/s", b'{"every_ms":1000,"task":{"task_type":"t","task_data":1e400}}', "/task/task_data"),
    ],
)
async def test_every_route_rejects_numbers_that_are_out_of_range(
    api: Api, method: str, path: str, body: bytes, field: str
) -> None:
    answer = await api.call(method, path, body)
    assert (answer.status, answer.json["code"], answer.json["field"]) == (422, "number_out_of_range", field)
    assert "1e400" in answer.json["detail"]
    assert api.native.proposed == []


async def test_an_invalid_item_of_an_array_does_not_affect_the_others(api: Api) -> None:
    body = b'\xef\xbb\xbf[{"task_type":"a"},{"task_type":"b","task_data":1e400},{"task_type":"c"}]'
    answer = await api.call("POST", "/tasks/distributed", body)
    assert [item.get("error", {}).get("field") for item in answer.json["items"]] == [None, "/1/task_data", None]


def test_whole_floats_and_nulls_are_accepted_in_typed_fields() -> None:
    """In the API's own fields, 5.0 means 5 and null means omitted. The user's task data is left unchanged."""
    body = (
        b'{"task_type":"t","priority":5.0,"deadline":null,"retry":{"max_attempts":2.0},"task_data":{"a":5.0,"b":null},"id":null}'
    )
    task = bodies.decode(msgspec.json.Decoder(TaskSubmit), body)
    assert (task.priority, task.deadline, task.id) == (5, msgspec.UNSET, msgspec.UNSET)
    assert bytes(task.task_data) == b'{"a":5.0,"b":null}'


@pytest.mark.parametrize(
    ("body", "field", "said"),
    [
        (b'{"task_type":null}', "/task_type", "must be a string, got null"),
        (b'{"task_type":"t","priority":5.0,"deadline":"soon"}', "/deadline", "RFC 3339"),
        (b'{"type":"echo"}', "/type", "Did you mean 'task_type'?"),
        (
            b'{"task_type":"t","retry":{"initial_ms":1}}',
            "/retry/initial_ms",
            "The valid fields are backoff_ms, factor, max_attempts,",
        ),
        (
            b'{"tasks":[{"task_type":"t","requirements":{"capabilities":{"a":{"max":1}}}}]}',
            "/tasks/0/requirements/capabilities/max",
            "The valid fields are min, weight",
        ),
        (b'{"task_type":"t","id":"7"}', "/id", "UUID"),
        (b"{'task_type':'t'}", None, "column 2"),
        (b'{"task_type":"t",\n "task_data":NaN}', None, "line 2, column 14"),
        (b'{"task_type":"t","task_data":[1,2,]}', None, "comma"),
        (b'{"task_type":"t"', None, "truncated"),
        (b'{"task_type":"t","priority":5.0,"id":null', None, "truncated"),
        (b'{"task_type":"t","priority":null,,}', None, "malformed"),
    ],
)
def test_the_error_for_an_invalid_body_explains_the_mistake(body: bytes, field: str | None, said: str) -> None:
    with pytest.raises(ProblemError) as caught:
        normalize.submit(body, "")
    assert caught.value.field == field
    assert said in caught.value.detail


def test_a_nul_character_is_allowed_in_messages_but_not_in_names() -> None:
    """The output of tools often contains NUL characters."""
    decoder = msgspec.json.Decoder(FailBody)
    said = bodies.decode(decoder, b'{"agent_id":"a","epoch":1,"error":{"code":"c","message":"a\\u0000b"}}')
    assert said.error.message == "a\0b"
    with pytest.raises(ProblemError, match="nul_character at /error/code"):
        bodies.decode(decoder, b'{"agent_id":"a","epoch":1,"error":{"code":"c\\u0000"}}')


WHOLE = (
    b'{"task_type":"t","priority":5.0,"deadline":null,"task_data":{"a":[1e3,"\\ud83d\\ude00",null]},"retry":{"max_attempts":2.0},'
    b'"requirements":{"capabilities":{"nlp":{"min":0.5,"weight":null}},"resources":{"slots":1.0}},"labels":{"a":"\\u0000"}}'
)


pieces = st.sampled_from([b"", b"}", b"]", b'"', b",", b":", b"[", b"null", b"0.0", b"1e999", b"\\", b"\xff", b"\\u0000"])


@seed(20)
@settings(max_examples=500)
@given(st.lists(st.tuples(st.integers(0, len(WHOLE)), st.integers(0, 8), pieces), min_size=1, max_size=4))
@example([(3, 0, b"\xff")])
def test_a_corrupted_body_is_accepted_or_rejected_without_a_crash(damages: list[tuple[int, int, bytes]]) -> None:
    text = WHOLE
    for at, cut, put in damages:
        text = text[:at] + put + text[at + cut :]
    for body in (text, b'{"tasks":[' + text + b"]}"):
        try:
            normalize.submit(body, "")
        except ProblemError as problem:
            assert problem.status in (400, 422) and problem.detail
