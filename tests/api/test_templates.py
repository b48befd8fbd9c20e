"""Tests how templates are expanded into graph submits, and how invalid arguments are reported."""

import json
from typing import Any

import msgspec
import pytest

from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.features.documents import templates
from taskquorum_server.features.documents.templates import Template

REPORT = {
    "task_type": "report",
    "parameters": {"url": {"type": "string"}, "parts": {"type": "integer", "default": 2}, "style": {}},
    "graph": {
        "priority": {"$param": "parts"},
        "tasks": [
            {"name": "fetch", "task_type": "fetch", "task_data": {"from": {"$param": "url"}, "deep": [{"$param": "style"}]}},
            {"task_type": "write", "dependencies": ["fetch"], "size_hint": {"$param": "parts"}},
        ],
    },
}


def template(**changes: Any) -> Template:
    return msgspec.json.decode(json.dumps(REPORT | changes), type=Template)


def instantiate(stored: Template, args: dict[str, Any]) -> bytes:
    return templates.instantiate(stored, msgspec.json.decode(json.dumps(args), type=dict[str, msgspec.Raw]))


def test_arguments_and_defaults_take_the_place_of_placeholders() -> None:
    body = json.loads(instantiate(template(), {"url": "http://x", "style": {"a": None, "b": 1.5}}))
    assert body == {
        "task_type": "report",
        "priority": 2,
        "tasks": [
            {"name": "fetch", "task_type": "fetch", "task_data": {"from": "http://x", "deep": [{"a": None, "b": 1.5}]}},
            {"task_type": "write", "dependencies": ["fetch"], "size_hint": 2},
        ],
    }


@pytest.mark.parametrize(
    ("args", "code", "field"),
    [
        ({"style": 1}, "missing_argument", "/args/url"),
        ({"url": "x", "style": 1, "a/b": 1}, "unknown_argument", "/args/a~1b"),
        ({"url": 7, "style": 1}, "invalid", "/args/url"),
        ({"url": "x", "style": 1, "parts": True}, "invalid", "/args/parts"),
        ({"url": "x", "style": 1, "parts": 2.5}, "invalid", "/args/parts"),
    ],
)
def test_invalid_arguments_are_rejected_with_their_field(args: dict[str, Any], code: str, field: str) -> None:
    with pytest.raises(InvalidError) as refused:
        instantiate(template(), args)
    assert (refused.value.code, refused.value.field) == (code, field)


def test_an_expanded_template_cannot_exceed_the_submit_size_limit() -> None:
    places = {"tasks": [{"task_type": "t", "task_data": [{"$param": "style"}] * 1000}]}
    with pytest.raises(ProblemError) as refused:
        instantiate(template(graph=places), {"url": "x", "style": "s" * 9000})
    assert refused.value.status == 413
