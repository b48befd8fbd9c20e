"""Builds the JSON Schema of a plan, for a model's structured output.

Every field is required and no other field is allowed, because the strict modes of providers accept only such objects.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from taskquorum.client.plans import TaskTypes, described

_DEFINITIONS: Final = ("$defs", "definitions")
_EXTENDING: Final = ("allOf", "anyOf", "oneOf", "$ref", "if")
"""The keywords that can give an object more fields than its `properties`."""
_ANY_JSON: Final[tuple[dict[str, Any], ...]] = (
    {"type": "object"},
    {"type": "array", "items": {}},
    *({"type": one} for one in ("string", "number", "boolean", "null")),
)


def plan_schema(types: TaskTypes, *, claims: bool) -> dict[str, Any]:
    definitions: dict[str, Any] = {}
    variants = []
    for position, (name, task_type) in enumerate(described(types).items()):
        data = _data_schema(task_type.get("input_schema"), f"type{position}", definitions)
        variants.append(_task_schema(name, task_type, data, claims))
    task = variants[0] if len(variants) == 1 else {"anyOf": variants}
    schema = {"title": "plan", **_closed({"tasks": {"type": "array", "items": task}})}
    return schema | {"$defs": definitions} if definitions else schema


def _closed(fields: dict[str, Any]) -> dict[str, Any]:
    return {"type": "object", "properties": fields, "required": list(fields), "additionalProperties": False}


def _strings(description: str) -> dict[str, Any]:
    return {"type": "array", "items": {"type": "string"}, "description": description}


def _task_schema(name: str, task_type: Mapping[str, Any], data: dict[str, Any], has_claims: bool) -> dict[str, Any]:
    fields = {
        "name": {"type": "string", "description": "A unique name."},
        "task_type": {"type": "string", "enum": [name]},
        "data": data,
        "dependencies": _strings("The names of the tasks whose results it needs."),
    }
    if offered := task_type.get("capabilities"):
        levels = {capability: {"type": "number", "minimum": 0, "maximum": highest} for capability, highest in offered.items()}
        fields["capabilities"] = _closed(levels) | {"description": "The lowest levels that the agent needs, or 0."}
    if has_claims:
        fields["reads"] = _strings("The resources that must not change while it runs.")
        fields["writes"] = _strings("The resources that it changes.")
    description = task_type.get("description")
    return _closed(fields) | ({"description": description} if description else {})


def _data_schema(schema: Mapping[str, Any] | None, prefix: str, definitions: dict[str, Any]) -> dict[str, Any]:
    """Returns a type's input schema for use inside the plan. Its definitions move to `definitions`, with `prefix`."""
    if not schema:
        return {"anyOf": [dict(one) for one in _ANY_JSON]}
    targets: set[str] = set()
    data: dict[str, Any] = _relocated(schema, prefix, targets)
    for holder in _DEFINITIONS:
        definitions.update({f"{prefix}_{name}": part for name, part in data.pop(holder, {}).items()})
    for keyword in ("$schema", "$id"):
        data.pop(keyword, None)
    if prefix in targets:
        definitions[prefix] = data
    return data


def _relocated(part: Any, prefix: str, targets: set[str]) -> Any:
    """Copies a task type's schema for use inside the plan's schema.

    Objects forbid unknown fields by default, and each `$ref` points to a definition whose name starts with `prefix`. The names of
    those definitions are added to `targets`.
    """
    if isinstance(part, list):
        return [_relocated(item, prefix, targets) for item in part]
    if not isinstance(part, Mapping):
        return part
    copy = {name: _relocated(value, prefix, targets) for name, value in part.items()}
    if part.get("type") == "object" and "properties" in part and part.keys().isdisjoint(_EXTENDING):
        copy.setdefault("additionalProperties", False)
    reference = part.get("$ref")
    if isinstance(reference, str) and reference[:2] in ("#", "#/"):
        path = reference.split("/")[1:]
        is_definition = len(path) > 1 and path[0] in _DEFINITIONS
        path = [f"{prefix}_{path[1]}", *path[2:]] if is_definition else [prefix, *path]
        targets.add(path[0])
        copy["$ref"] = "#/$defs/" + "/".join(path)
    return copy
