"""Validates templates, which are stored graphs with parameters, and expands them into graph submits.

A placeholder is an object whose only field is `$param`. Inside `task_data` it can stand for any JSON value; elsewhere in the
graph only for a number, string or boolean. The graph and the arguments are handled as JSON text, so every value arrives exactly
as it was written.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.http import bodies, json_pieces
from taskquorum_server.http.large_requests import memory_estimate
from taskquorum_server.http.problems import step
from taskquorum_server.process import turns

PARAMETERS_MAX: Final = 64

_FIRST_BYTES: Final = {"string": b'"', "number": b"-0123456789", "boolean": b"tf", "object": b"{", "array": b"["}
"""The bytes with which a JSON value of each type can start."""
_SAMPLES: Final = {"integer": b"1", "number": b"1", "boolean": b"true"}
_MEMBER: Final = b"".join(rb"(?:%b|\\u(?i:%04x))" % (re.escape(letter.encode()), ord(letter)) for letter in "$param")
# Matches a `{"$param": "name"}` placeholder. It cannot match text inside a JSON string, because quotes there are escaped with a
# backslash.
_PLACEHOLDER: Final = re.compile(rb'\{\s*+"%b"\s*+:\s*+("(?:[^"\\]++|\\.)*+")\s*+\}' % _MEMBER)
_IN_TASK_DATA: Final = re.compile(r"/tasks/\d+/task_data(/|$)")
_TASK_TYPE: Final = re.compile(r"/tasks/\d+/task_type")
_decode_name: Final = msgspec.json.Decoder(str).decode


class Parameter(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A template parameter. It is required unless it has a default."""

    type: Literal["any", "string", "integer", "number", "boolean", "object", "array"] = "any"
    default: Raw | UnsetType = UNSET
    description: Annotated[str, Meta(max_length=4096)] = ""


class Template(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A stored graph. `graph` is the body of a graph submit with placeholders, and `task_type` is the type of the parent task."""

    graph: Annotated[Raw, Meta(extra_json_schema={"type": "object"})]
    parameters: Annotated[
        dict[Annotated[str, Meta(min_length=1, max_length=255)], Parameter], Meta(max_length=PARAMETERS_MAX)
    ] = {}
    task_type: Annotated[str, Meta(min_length=1, max_length=50)] | UnsetType = UNSET


def instantiate(template: Template, args: Mapping[str, Raw], pointer: str = "/args") -> bytes:
    """Returns the body of the DAG submit that the template becomes with these arguments.

    Raises InvalidError (`missing_argument`, `unknown_argument`, `invalid`) that names the argument below the JSON pointer
    `pointer`, and ProblemError 413 for a graph that would be longer than a submit may be.
    """
    for name in args:
        if name not in template.parameters:
            raise InvalidError(
                f"the template has no parameter {name[:200]!r}. Remove the argument, or check its spelling",
                code="unknown_argument",
                field=_below(pointer, name),
            )
    values: dict[str, bytes] = {}
    for name, parameter in template.parameters.items():
        value = args.get(name, parameter.default)
        if value is UNSET:
            detail = f"the template needs the parameter {name!r} ({parameter.type}). Add it to args"
            raise InvalidError(detail, code="missing_argument", field=_below(pointer, name))
        values[name] = _checked(parameter, value, _below(pointer, name))
    graph = bytes(template.graph)
    pieces: list[bytes] = []
    end = 0
    for start, stop, name in _placeholders(graph, values, pointer):
        if name not in values:
            raise InvalidError(
                f"the template uses the parameter {name!r} but does not declare it. Add it to the template's parameters",
                field=pointer,
            )
        pieces += graph[end:start], values[name]
        end = stop
    text = b"".join([*pieces, graph[end:]])
    if template.task_type is UNSET:
        return text
    # If the graph has its own task_type, that field comes later in the object and takes precedence.
    return b'{"task_type":%b,%b' % (msgspec.json.encode(template.task_type), text[1:])


def check(template: Template) -> None:
    """Raises InvalidError if the graph is not an object or a default has the wrong type."""
    if not bytes(template.graph).startswith(b"{"):
        raise InvalidError("the graph must be an object with a list of tasks", field="/graph")
    _samples(template)


def rehearse(template: Template) -> bytes:
    """Expands a template with sample arguments, so that its graph can be validated before the real arguments are known.

    Fields that use a string parameter without a default are left out, because no sample would be valid for every field. Raises
    InvalidError for a placeholder that names no parameter, or whose type is not allowed in that position.
    """
    graph = bytes(template.graph)
    samples = _samples(template)
    _placeholders(graph, samples, "/graph")
    return _with_samples(graph, "", template, samples) or b"{}"


def _placeholders(graph: bytes, values: Mapping[str, bytes], pointer: str) -> list[tuple[int, int, str]]:
    """Returns the start offset, end offset and parameter name of each placeholder in a template's graph.

    Raises ProblemError 413 if substituting `values` would make the graph too large.
    """
    turns.reserve(memory_estimate(graph))
    found = [(*match.span(), _decode_name(match[1])) for match in turns.paced(_PLACEHOLDER.finditer(graph))]
    uses = Counter(name for _, _, name in found)
    # An argument can be used thousands of times, so check the size of the result before building it.
    if sum(uses[name] * len(value) for name, value in values.items()) > BATCH_BODY_BYTES_MAX:
        detail = (
            f"with these arguments the graph is larger than the limit of {BATCH_BODY_BYTES_MAX} bytes. Pass smaller arguments"
        )
        raise ProblemError(detail, status=413, code="payload_too_large", field=pointer)
    turns.reserve(sum(uses[name] * memory_estimate(value) for name, value in values.items()))
    return found


def _checked(parameter: Parameter, value: Raw, pointer: str) -> bytes:
    """Returns the text that replaces a placeholder. Raises InvalidError if the value is not of the parameter's type."""
    text = bytes(value)
    if parameter.type == "any":
        return text
    if parameter.type != "integer":
        if text[:1] in _FIRST_BYTES[parameter.type]:
            return text
    elif text.removeprefix(b"-").isdigit():
        return text
    elif text[:1] in _FIRST_BYTES["number"] and (whole := bodies.as_integer(text)) != text:
        return whole  # Some languages write 3 as 3.0.
    raise InvalidError(f"the value must be of type {parameter.type}, got {text[:100].decode(errors='ignore')}", field=pointer)


def _samples(template: Template) -> dict[str, bytes]:
    samples = {}
    for name, parameter in template.parameters.items():
        if parameter.default is not UNSET:
            samples[name] = _checked(parameter, parameter.default, _below("/parameters", name) + "/default")
        elif parameter.type in _SAMPLES:
            samples[name] = _SAMPLES[parameter.type]
    return samples


def _with_samples(text: bytes, pointer: str, template: Template, samples: Mapping[str, bytes]) -> bytes | None:
    """Replaces the placeholders in one JSON value of a template's graph with sample values.

    `pointer` is the value's location in the graph. Returns None if the value is a placeholder that has no sample.
    """
    match = _PLACEHOLDER.search(text)
    if match is None:
        return text
    if match.start() == 0:
        name = _decode_name(match[1])
        field = f"/graph{pointer}"
        if name not in template.parameters:
            raise InvalidError(
                f"the graph uses the undeclared parameter {name[:200]!r}. Add it to the template's parameters",
                code="unknown_parameter",
                field=field,
            )
        if not _IN_TASK_DATA.match(pointer) and template.parameters[name].type in ("any", "object", "array"):
            raise InvalidError(
                f"the parameter {name[:200]!r} is used outside task_data, so it must be declared as string, integer, "
                "number or boolean",
                field=field,
            )
        return samples.get(name, b'"any"' if _TASK_TYPE.fullmatch(pointer) else None)
    if text.startswith(b"["):
        items = enumerate(json_pieces.items(text))
        filled = (_with_samples(bytes(item), f"{pointer}/{position}", template, samples) for position, item in items)
        return b"[%b]" % b",".join([item for item in filled if item is not None])
    members = []
    for name, raw in turns.paced(json_pieces.members(text).items()):
        if (value := _with_samples(bytes(raw), _below(pointer, name), template, samples)) is not None:
            members.append(b"%b:%b" % (msgspec.json.encode(name), value))
    return b"{%b}" % b",".join(members)


def _below(pointer: str, name: str) -> str:
    return f"{pointer}/{step(name[:255])}"
