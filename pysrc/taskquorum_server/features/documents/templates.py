"""Templates: stored graphs with parameters, and the DAG that one becomes with its arguments.

A placeholder is an object whose only member is `$param`: it stands for one whole JSON value inside `task_data`, and for a number,
text or boolean anywhere else in the graph. Pure: storage and submission are elsewhere.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX
from taskquorum.errors import InvalidError, ProblemError

PARAMETERS_MAX: Final = 64
PLACEHOLDER: Final = "$param"

_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "string": (str,), "integer": (int,), "number": (int, float), "boolean": (bool,), "object": (dict,), "array": (list,),
}  # fmt: skip
"""What msgspec decodes each type to; `any` is all of them and null."""


_LEFT_OUT: Final = object()
_IN_TASK_DATA: Final = re.compile(r"/tasks/\d+/task_data(/|$)")


class Parameter(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """One without a default must be given."""

    type: Literal["any", "string", "integer", "number", "boolean", "object", "array"] = "any"
    default: Any = UNSET
    description: Annotated[str, Meta(max_length=4096)] = ""


class Template(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`graph` is the body of a DAG submit with placeholders; `task_type` is the type of its parent."""

    graph: dict[str, Any]
    parameters: Annotated[
        dict[Annotated[str, Meta(min_length=1, max_length=255)], Parameter], Meta(max_length=PARAMETERS_MAX)
    ] = {}
    task_type: Annotated[str, Meta(min_length=1, max_length=50)] | UnsetType = UNSET


def instantiate(template: Template, args: Mapping[str, Any], pointer: str = "/args") -> bytes:
    """The body of the DAG submit that the template becomes with these arguments.

    Raises InvalidError (`missing_argument`, `unknown_argument`, `invalid`) that names the argument below the JSON pointer
    `pointer`, and ProblemError 413 for a graph that would be longer than a submit may be.
    """
    for name in args:
        if name not in template.parameters:
            raise InvalidError("the template has no such parameter", code="unknown_argument", field=f"{pointer}/{_step(name)}")
    values: dict[str, msgspec.Raw] = {}
    for name, parameter in template.parameters.items():
        value = args.get(name, parameter.default)
        if value is UNSET:
            detail = f"the template needs the parameter {name!r} ({parameter.type})"
            raise InvalidError(detail, code="missing_argument", field=f"{pointer}/{_step(name)}")
        if not fits(parameter, value):
            raise InvalidError(f"expected {parameter.type}", field=f"{pointer}/{_step(name)}")
        values[name] = msgspec.Raw(msgspec.json.encode(value))
    # Counted before it is written: an argument can stand in thousands of places.
    size = sum(len(bytes(values[name])) for _, name in placeholders(template.graph) if name in values)
    if size > BATCH_BODY_BYTES_MAX:
        detail = f"with these arguments the graph is longer than {BATCH_BODY_BYTES_MAX} bytes"
        raise ProblemError(detail, status=413, code="payload_too_large", field=pointer)
    graph = fill(template.graph, values)
    if template.task_type is not UNSET:
        graph = {"task_type": template.task_type, **graph}
    return msgspec.json.encode(graph)


def check(template: Template) -> None:
    """Raises InvalidError for a placeholder without a parameter or where it cannot stand, and for a default of another type."""
    for name, parameter in template.parameters.items():
        if parameter.default is not UNSET and not fits(parameter, parameter.default):
            raise InvalidError(f"expected {parameter.type}", field=f"/parameters/{_step(name)}/default")
    for pointer, name in placeholders(template.graph):
        field = f"/graph{pointer}"
        if name not in template.parameters:
            raise InvalidError(f"the template has no parameter {name!r}", code="unknown_parameter", field=field)
        if not _IN_TASK_DATA.match(pointer) and template.parameters[name].type in ("any", "object", "array"):
            raise InvalidError("only a string, number or boolean can stand outside task_data", field=field)


def rehearse(template: Template) -> bytes:
    """The submit with something in each place, so that the graph can be checked before there are arguments: defaults, 1 for
    a number, and nothing for a text that could be any."""
    values: dict[str, Any] = {}
    for name, parameter in template.parameters.items():
        sample = {"integer": 1, "number": 1, "boolean": True}.get(parameter.type, _LEFT_OUT)
        values[name] = sample if parameter.default is UNSET else parameter.default
    graph = fill(template.graph, values)
    tasks = graph.get("tasks")
    for task in tasks if isinstance(tasks, list) else ():
        if isinstance(task, dict):
            task.setdefault("task_type", "any")
    return msgspec.json.encode(graph)


def fits(parameter: Parameter, value: Any) -> bool:
    """Whether a decoded JSON value is of the parameter's type."""
    if parameter.type == "any":
        return True
    return isinstance(value, _TYPES[parameter.type]) and (parameter.type == "boolean" or not isinstance(value, bool))


def placeholders(value: Any, pointer: str = "") -> Iterator[tuple[str, str]]:
    """(JSON pointer, parameter's name) of every placeholder, in the order they stand."""
    name = _named(value)
    if name is not None:
        yield pointer, name
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from placeholders(item, f"{pointer}/{_step(key)}")
    elif isinstance(value, list):
        for position, item in enumerate(value):
            yield from placeholders(item, f"{pointer}/{position}")


def fill(value: Any, values: Mapping[str, Any]) -> Any:
    """The graph with values in the place of its placeholders. Raises KeyError for one without a value."""
    name = _named(value)
    if name is not None:
        return values[name]
    if isinstance(value, dict):
        filled = ((key, fill(item, values)) for key, item in value.items())
        return {key: item for key, item in filled if item is not _LEFT_OUT}
    if isinstance(value, list):
        return [item for item in (fill(item, values) for item in value) if item is not _LEFT_OUT]
    return value


def _named(value: Any) -> str | None:
    if isinstance(value, dict) and len(value) == 1 and isinstance(name := value.get(PLACEHOLDER), str):
        return name
    return None


def _step(name: str) -> str:
    """A name as a step of a JSON pointer."""
    return name.replace("~", "~0").replace("/", "~1")
