"""Fuzzes request bodies, graphs, templates and JSON schemas. Each must become a command or be rejected with a 4xx problem."""

import contextlib
import functools
from typing import Any

import msgspec

from taskquorum.errors import ProblemError
from taskquorum_server.features.documents import templates
from taskquorum_server.features.tasks import normalize
from taskquorum_server.http import blob_references, bodies, json_schema, problems
from taskquorum_server.node import commands
from taskquorum_server.routes import ROUTES
from tests.fuzz import examples
from tests.fuzz.inputs import join, split

WORDS = (b'"$param"', b'"$blob"', b'"tasks"', b"null", b"1.0", b"\\u0000", b"\xef\xbb\xbf", b"\n")
_STRUCTS = {route.name: route.body for route in ROUTES if hasattr(route.body, "__struct_fields__")}
_SCHEMA = {
    "type": "object",
    "properties": {"a": {"type": "array", "items": {"type": "integer", "minimum": 0}}, "b": {"enum": ["x", 1]}},
    "required": ["a"],
    "additionalProperties": False,
}


def seeds() -> list[bytes]:
    made = [join(example.route.name, example.body) for example in examples.requests() if example.body is not None]
    text = {"type": "string", "minLength": 1, "maxLength": 9}
    return [
        *dict.fromkeys(made),
        join("ndjson", b'{"task_type":"a"}\n{"task_type":"b","priority":1.0}\n'),
        join("schema", [_SCHEMA, {"a": [1], "b": "x"}]),
        join("schema", [text, "a"]),
    ]


def check(data: bytes) -> None:
    name, body = split(data)
    try:
        _parse(name, blob_references.declared(body, {"taskquorum-blob-member": "$blob"}))
    except ProblemError as problem:
        assert problem.status < 500, problem
        msgspec.json.encode(problems.document(problem))


def _parse(name: str, body: bytes) -> None:
    if name == "ndjson" or (name == "submit_task" and body.startswith(b"[")):
        for item in normalize.batch(normalize.ndjson_items(body) if name == "ndjson" else normalize.array_items(body)):
            if not isinstance(item, ProblemError):
                commands.encode(item.command)
    elif name == "submit_task":
        commands.encode(normalize.submit(body, "").command)
    elif name == "schema":
        schema, value = _decode(tuple[msgspec.Raw, msgspec.Raw], body)
        json_schema.check(bytes(schema), bytes(value))
    elif name == "put_template":
        template = _decode(templates.Template, body)
        templates.check(template)
        with contextlib.suppress(ProblemError):
            normalize.submit(templates.rehearse(template), "")
        commands.encode(normalize.submit(templates.instantiate(template, {}), "").command)
    elif name in _STRUCTS:
        msgspec.json.encode(_decode(_STRUCTS[name], body))


def _decode(kind: Any, body: bytes) -> Any:
    bodies.check_text(body)
    return bodies.decode(_decoder(kind), body)


_decoder = functools.cache(msgspec.json.Decoder)
