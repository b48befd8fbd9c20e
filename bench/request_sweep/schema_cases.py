"""Makes a case of every list, map and free JSON value that the OpenAPI document allows in a request body.

A field is filled up to its own limit, and the list around it is then filled up to the limit of the body. The tables below supply
the values that a schema cannot know, such as the id of a running task.
"""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from bench.request_sweep.case import AGENT, AGENT_EPOCH, FINISHED_TASK, RUNNING_TASK, Case, Error, joined
from taskquorum.common.protocol import API_BASE, PAYLOAD_BYTES_MAX
from taskquorum_server.http import openapi
from taskquorum_server.routes import ROUTES

Schema = Mapping[str, Any]
Step = str | int
"""One step of a path in a schema: a property name, `*` for the items of a list or map, or the index of an alternative."""

FREE_VALUES_MAX: Final = PAYLOAD_BYTES_MAX // 2 - 100
_NUMBER: Final = b"~N~"
"""Placeholder for the position in the enclosing list, which makes all names in a request unique."""
_POSITION: Final = b"~P~"
"""Placeholder for the position in the field itself, for numbers that must ascend."""

_VALUES: Final[Mapping[str, Any]] = {
    "agent_id": AGENT, "agent_epoch": AGENT_EPOCH, "epoch": 1, "task_id": RUNNING_TASK, "id": RUNNING_TASK, "task_type": "idle",
    "status": "completed", "offset": 0, "field": "version", "op": "eq", "value": 0, "dependencies": FINISHED_TASK,
    "scopes": "work", "read_revisions": 0,
    "ids": FINISHED_TASK, "quotas": "sweep", "task": {"task_type": "idle"}, "graph": {"tasks": [{"task_type": "idle"}]},
}  # fmt: skip
"""Values of required properties, and of the items of lists, by the name of the property."""
_COMPANIONS: Final[Mapping[str, Mapping[str, Any]]] = {
    "Condition": {"key": "k"},
    "Schedule": {"every_ms": 86_400_000_000},
    "SuspendBody": {"prompt": "?", "deadline": "2999-01-01T00:00:00Z"},
    "QuestionBody": {"prompt": "?", "deadline": "2999-01-01T00:00:00Z"},
    "Operation.": {"get": {"key": "k"}},
    "Bid": {"p90_ms": 1},
    "StepRecord.question": {"status": "asked", "kind": "question", "called_after": 0},
    "StepRecord.error": {"status": "failed", "kind": "step", "called_after": 0},
    "StepRecord.notes": {"kind": "step", "called_after": 0},
    "StepCall.notes": {"called_after": 0},
    "OutputWrite.spans": {"text": "x" * 1_000},
    "TaskSubmit.consumes": {"dependencies": [FINISHED_TASK]},
}
"""Optional properties without which an object would be rejected. A key `Type.name` applies only when `name` is filled."""
_FREE_VALUES: Final[Mapping[str, bytes]] = {
    "schema": b'{"examples":[%b]}',
    "task": b'{"task_type":"idle","task_data":[%b]}',
    "graph": b'{"tasks":[{"task_type":"idle","task_data":[%b]}]}',
}
_REFUSALS: Final = {
    "call_tasks TaskSubmit.dependencies": "invalid",
    "answer_budget BudgetAnswer.raise_by": "wrong_state",
    "retry_task RetryBody.max_cost": "invalid",
}
"""Cases that are decoded and then rejected. An awaited child cannot have dependencies, the budget has no open question, and the
task has no `max_cost`.
"""
_DESCRIBED_ELSEWHERE: Final = frozenset({"Decompose.args"})
"""Fields that the OpenAPI document leaves free but the server validates. Their cases are in `written_cases.py`."""

_DOCUMENT: Final = openapi.document(ROUTES, "")
_COMPONENTS: Final[Mapping[str, Schema]] = _DOCUMENT["components"]["schemas"]


@dataclass(frozen=True)
class Field:
    """A place in a request body that can hold many values."""

    operation: str
    name: str
    """`Component.property`, or the operation for a body that is itself a list or a free value."""
    steps: tuple[Step, ...]
    limit: int | None
    """The maximum number of items, or None if the OpenAPI document states no limit."""
    outer_limits: tuple[int | None, ...]
    is_free: bool


def fields() -> list[Field]:
    """Returns each operation's fields that can hold many values, preferring an occurrence that is inside exactly one list."""
    chosen: dict[tuple[str, str], Field] = {}
    for route in ROUTES:
        if route.body not in (None, bytes):
            for field in _find(route.name, _body_schema(route.name), route.name, (), ()):
                known = chosen.setdefault((route.name, field.name), field)
                # `written_cases.py` has the cases for a body that is an array of graphs.
                if len(known.outer_limits) != 1 == len(field.outer_limits) and field.steps[1] != "*":
                    chosen[route.name, field.name] = field
    return list(chosen.values())


def cases() -> list[Case]:
    return [_case(field) for field in fields() if field.name not in _DESCRIBED_ELSEWHERE]


def _body_schema(operation: str) -> Schema:
    [found] = [one for path in _DOCUMENT["paths"].values() for one in path.values() if one["operationId"] == operation]
    return found["requestBody"]["content"]["application/json"]["schema"]  # type: ignore[no-any-return]


def _resolved(schema: Schema) -> Schema:
    return _COMPONENTS[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema


def _is_free(schema: Schema) -> bool:
    if schema.get("type") == "object":
        return not {"properties", "additionalProperties"} & schema.keys()
    return not {"type", "anyOf", "enum"} & schema.keys()


def _item_schema(schema: Schema) -> Schema:
    return schema.get("items", schema.get("additionalProperties", {}))  # type: ignore[no-any-return]


def _find(operation: str, schema: Schema, name: str, steps: tuple[Step, ...], outer: tuple[int | None, ...]) -> Iterator[Field]:
    schema = _resolved(schema)
    if _is_free(schema):
        yield Field(operation, name, steps, FREE_VALUES_MAX, outer, is_free=True)
    elif "anyOf" in schema:
        for position, alternative in enumerate(schema["anyOf"]):
            yield from _find(operation, alternative, name, (*steps, position), outer)
    elif "properties" in schema:
        for member, inner in schema["properties"].items():
            yield from _find(operation, inner, f"{schema['title']}.{member}", (*steps, member), outer)
    elif schema["type"] in ("array", "object") if "type" in schema else False:
        limit = schema.get("maxItems", schema.get("maxProperties"))
        yield Field(operation, name, steps, limit, outer, is_free=False)
        yield from _find(operation, _item_schema(schema), f"{name}.*", (*steps, "*"), (*outer, limit))


def _case(field: Field) -> Case:
    [route] = [route for route in ROUTES if route.name == field.operation]
    limit, room = field.limit or FREE_VALUES_MAX, int(0.97 * route.body_bytes_max)
    schema = _body_schema(field.operation)

    def render(inner: int, outer: int, error: Error) -> bytes:
        return _Renderer(field, inner, outer).render(schema, field.steps, "", error).replace(_NUMBER, b"0")

    def build(items: int, error: Error) -> bytes:
        return render(min(items, limit), max(1, items // limit), error)

    def build_beyond(error: Error, items_max: int) -> bytes:
        return render(min(items_max, room // (len(render(2_000, 1, "")) // 2_000 + 3)), 1, error)

    def largest() -> int:
        if not field.outer_limits:
            return limit
        sample = min(limit, 1_000)
        item_bytes = (len(render(sample, 12, "")) - len(render(sample, 11, ""))) * limit // sample
        item_bytes += 2 * render(sample, 1, "").count(b"n0") * limit // sample  # Later names have more digits.
        return limit * max(1, min(field.outer_limits[-1] or room, room // item_bytes))

    subject = {"task": RUNNING_TASK, "agent": AGENT}.get(route.subject, "sweep")
    path = re.sub(r"\{[^}]*\}", "sweep", route.path.removeprefix(API_BASE).replace("{id}", subject))
    name = f"{field.operation} {field.name}"
    return Case(name, route.method, path, build, largest(), build_beyond, not field.is_free, refusal=_REFUSALS.get(name, ""))


class _Renderer:
    """Writes a body with `inner` items in one field, and `outer` items in the innermost list around it."""

    def __init__(self, field: Field, inner: int, outer: int) -> None:
        self._inner = inner
        self._outer = outer
        self._operation = field.operation

    def render(self, schema: Schema, steps: tuple[Step, ...] | None, name: str, error: Error) -> bytes:
        """Renders a value for `schema`. `steps` is the path to the field to fill, or None for a minimal value elsewhere."""
        schema = _resolved(schema)
        if (
            steps is None
            and name in _VALUES
            and schema.get("type") != "array"
            and "additionalProperties" not in schema
            and "properties" not in schema
        ):
            return json.dumps(_VALUES[name]).encode()
        if _is_free(schema):
            values = b"" if steps is None else joined([b"0"] * self._inner, error, b"1e999")
            return _FREE_VALUES.get(name, b'{"values":[%b]}') % values
        if "anyOf" in schema:
            return self.render(schema["anyOf"][steps[0] if steps else 0], steps and steps[1:], name, error)
        if "properties" in schema:
            return self._object(schema, steps, error)
        if schema.get("type") in ("array", "object"):
            return self._collection(schema, steps, name, error)
        if "enum" in schema:
            return json.dumps(schema["enum"][0]).encode()
        if schema["type"] == "string":
            return b'"n%b"' % _NUMBER
        return b"false" if schema["type"] == "boolean" else b"%d" % max(1, schema.get("minimum", 1))

    def _object(self, schema: Schema, steps: tuple[Step, ...] | None, error: Error) -> bytes:
        title, filled = schema["title"], str(steps[0]) if steps else ""
        companions = {**_COMPANIONS.get(title, {}), **_COMPANIONS.get(f"{title}.{filled}", {})}
        if self._operation == "call_tasks":
            companions.pop("dependencies", None)  # An awaited child task cannot have dependencies.
        members = {member: json.dumps(value).encode() for member, value in companions.items()}
        for member in schema["required"]:
            members.setdefault(member, self.render(schema["properties"][member], None, member, ""))
        if title == "OutputSpan":
            members["offset"] = _POSITION
        if steps:
            members[filled] = self.render(schema["properties"][filled], steps[1:], filled, error)
        return b"{%b}" % b",".join(b'"%b":%b' % (member.encode(), value) for member, value in members.items())

    def _collection(self, schema: Schema, steps: tuple[Step, ...] | None, name: str, error: Error) -> bytes:
        item = partial(self.render, _item_schema(schema), steps[1:] if steps else None, name)
        is_map = schema["type"] == "object"
        key = b'"n%b":' % _NUMBER if is_map else b""
        if steps is None:
            count = schema.get("minItems", schema.get("minProperties", int(name == "tasks")))
        else:
            count = self._inner if not steps else 1 if "*" in steps[1:] else self._outer
        text = key + item("")
        if not steps and _POSITION in text:
            items = [text.replace(_POSITION, b"%d" % position) for position in range(count)]
        elif _NUMBER not in text:
            items = [text] * count
        elif steps:
            items = [text.replace(_NUMBER, b"%d" % position) for position in range(count)]
        else:
            items = [text.replace(_NUMBER, b"%b-%d" % (_NUMBER, position)) for position in range(count)]
        wrong = b"" if not error else (key + (item(error) if steps else b"false")).replace(_NUMBER, b"x")
        return (b"{%b}" if is_map else b"[%b]") % joined(items, error, wrong)
