"""Tests how published task types become MCP tools, and how questions become forms."""

import json
import re
from typing import Any

import jsonschema
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskquorum.common.mcp_wire import from_header, to_header
from taskquorum.errors import InvalidError
from taskquorum_server.features.mcp import forms, published

TEXT, INTEGER = {"type": "string"}, {"type": "integer"}
POINT = {"type": "object", "properties": {"x": INTEGER}, "required": ["x"], "additionalProperties": False}


@given(st.sets(st.text(min_size=1, max_size=50) | st.sampled_from(["run_task", "a.b", "a_b", "a b", "a\n"]), max_size=8))
def test_every_task_type_gets_its_own_valid_name_that_other_types_do_not_change(task_types: set[str]) -> None:
    names = published.tool_names(task_types, {"run_task"})
    assert set(names.values()) == task_types and "run_task" not in names
    for name, task_type in names.items():
        assert re.fullmatch(r"[A-Za-z0-9_-]{1,47}", name)
        assert name == task_type or published.may_be_generated(name)
        assert published.tool_names([task_type], {"run_task"}) == {name: task_type}


def test_a_type_that_is_named_like_another_ones_tool_does_not_take_it_over() -> None:
    (name,) = published.tool_names(["a.b"], ())
    names = published.tool_names([name, "a.b"], ())
    assert names[name] == "a.b" and len(names) == 2


def test_the_header_keyword_is_not_listed_but_names_and_data_like_it_are() -> None:
    def schema(keyword: dict[str, str]) -> dict[str, Any]:
        data = {"x-mcp-header": "Region"}
        text = TEXT | keyword
        properties = {
            "x-mcp-header": text,
            "default": text,
            "list": {"type": "array", "items": {"anyOf": [text]}},
            "nested": {"type": "object", "properties": {"enum": text}, "dependentRequired": {"x-mcp-header": ["enum"]}},
            "data": {"const": data, "default": data, "enum": [data], "examples": [data]},
        }
        return {"type": "object", "properties": properties, "$defs": {"x-mcp-header": text}}

    listed = published.listed_schema(json.dumps(schema({"x-mcp-header": "Region"})).encode())
    assert json.loads(bytes(listed)) == published.input_schema(schema({}))


def test_the_header_keyword_is_not_listed_for_data_that_is_not_an_object() -> None:
    listed = published.listed_schema(b'{"type": "string", "x-mcp-header": "Region"}')
    assert json.loads(bytes(listed))["properties"]["data"] == TEXT


@given(st.text())
def test_any_name_survives_a_header(name: str) -> None:
    assert to_header(name).isascii() and to_header(name).isprintable() and from_header(to_header(name)) == name


@pytest.mark.parametrize(
    ("schema", "is_flat", "good", "bad"),
    [
        (POINT, True, {"x": 1}, {"x": "a"}),
        (POINT, True, {"x": 1.0}, {"x": 1.5}),
        (POINT, True, {"x": 1}, {"x": 1, "y": 2}),
        ({"type": "object", "properties": {"data": TEXT}}, True, {"data": "a"}, {"data": 1}),
        ({"type": "object", "properties": {"p": {"$ref": "#/$defs/P"}}, "$defs": {"P": POINT}}, True, {"p": {"x": 1}}, {"p": {}}),
        ({"type": "object", "properties": {"key": INTEGER}}, False, {"key": 1}, {"key": "a"}),
        ({"type": "object", "properties": {"next": {"$ref": "#"}}}, False, {"next": {"next": {}}}, 5),
        ({"type": "object", "required": ["a"]}, False, {"a": 1, "key": 2}, {}),
        ({"type": "array", "items": {"$ref": "#/$defs/P"}, "$defs": {"P": POINT}}, False, [{"x": 1}], [{}]),
        ({"type": "array", "prefixItems": [TEXT], "items": INTEGER}, False, ["a", 1], "a"),
        ({"$ref": "#/definitions/P", "definitions": {"P": POINT}}, False, {"x": 1}, {}),
        ({"type": ["string", "null"], "pattern": "^a"}, False, None, 5),
        ({"enum": ["a", "b"]}, False, "a", "c"),
    ],
)
def test_a_tool_accepts_the_same_data_as_its_task_type(schema: Any, is_flat: bool, good: Any, bad: Any) -> None:
    good_call, bad_call = ({**(data if is_flat else {"data": data}), "key": "k"} for data in (good, bad))
    validator = jsonschema.Draft202012Validator(published.input_schema(schema))
    assert validator.is_valid(good_call) and not validator.is_valid(bad_call)
    converted = published.task_arguments("t", schema, json.dumps(good_call).encode())
    assert (json.loads(bytes(converted.data)), converted.key) == (good, "k")
    with pytest.raises(InvalidError):
        published.task_arguments("t", schema, json.dumps(bad_call).encode())


@pytest.mark.parametrize(
    "schema",
    [
        {"type": "nonsense"},
        {"type": [[]], "required": 5, "properties": [], "$ref": 5, "$schema": 5},
        {"type": "string", "minLength": -1},
        {"type": "integer", "minimum": 0.5, "maximum": 1e300},
        {"enum": []},
        {"$ref": "#/$defs/A", "$defs": {"A": {"$ref": "#/$defs/A"}}},
        {
            "$ref": "#/$defs/A",
            "$defs": {"A": {"type": ["object", "integer"], "properties": {name: {"$ref": "#/$defs/A"} for name in "abcdefgh"}}},
        },
    ],
)
def test_a_schema_that_cannot_be_evaluated_blocks_no_call(schema: Any) -> None:
    assert published.input_schema(schema)["type"] == "object"
    assert bytes(published.task_arguments("t", schema, b'{"data":1}').data) == b"1"


ORDER = {"properties": {"count": {"type": "integer", "default": 1}, "note": TEXT, "to": POINT}, "required": ["count"]}


@pytest.mark.parametrize(
    ("schema", "kinds", "content", "answer"),
    [
        ({"type": "boolean"}, {"answer": "boolean"}, {"answer": False}, False),
        (TEXT, {"answer": "string"}, {"answer": "true"}, "true"),
        ({"enum": ["1", "b"]}, {"answer": "string"}, {"answer": "1"}, "1"),
        ({"enum": [1, None]}, {"answer": "string"}, {"answer": "null"}, None),
        (None, {"answer": "string"}, {"answer": " false "}, False),
        (None, {"answer": "string"}, {"answer": 'say "hi"'}, 'say "hi"'),
        (None, {"answer": "string"}, {"answer": ""}, ""),
        ({"type": "object"}, {"answer": "string"}, {"answer": '{"a": 1}'}, {"a": 1}),
        (ORDER, {"count": "integer", "note": "string", "to": "string"}, {"count": 2, "to": "", "note": None}, {"count": 2}),
        (ORDER, {"count": "integer", "note": "string", "to": "string"}, {"to": '{"x": 1}', "other": 1}, {"to": {"x": 1}}),
    ],
)
def test_a_filled_in_form_becomes_the_answer(schema: Any, kinds: dict[str, str], content: Any, answer: Any) -> None:
    fields = forms.form("Well?", schema)["params"]["requestedSchema"]["properties"]
    assert {name: field["type"] for name, field in fields.items()} == kinds
    entered = {name: msgspec.Raw(json.dumps(value).encode()) for name, value in content.items()}
    assert json.loads(forms.answer(schema, entered)) == answer


def test_an_empty_form_is_not_an_answer() -> None:
    with pytest.raises(InvalidError, match="'answer' is missing"):
        forms.answer(None, {})
