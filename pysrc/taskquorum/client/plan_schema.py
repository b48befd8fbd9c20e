"""Builds the JSON Schema of a plan, which the strict modes of providers accept as that of a model's structured output."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from typing import Any, Final

from taskquorum.client.plans import TaskTypes, described
from taskquorum.client.strict_schemas import NotStrictError, Schema, StrictSchema, closed

UNIONS_MAX: Final = 15
"""Anthropic allows 16 unions in a request, one of which is that of the task types."""


def plan_schema(types: TaskTypes, *, claims: bool) -> Schema:
    variants = []
    unions_left = UNIONS_MAX
    for name, task_type in described(types).items():
        data, union_count = _data_field(task_type.get("input_schema"), unions_left)
        unions_left -= union_count
        variants.append(_task_schema(name, task_type, data, claims))
    task = variants[0] if len(variants) == 1 else {"anyOf": variants}
    return {"title": "plan", **closed({"tasks": {"type": "array", "items": task}})}


def _data_field(input_schema: Mapping[str, Any] | None, unions_max: int) -> tuple[Schema, int]:
    """Returns the field for a task's data, and its number of unions. Data without a strict form is asked for as JSON text."""
    description = "The task's data, written as JSON text."
    if input_schema:
        with contextlib.suppress(NotStrictError):
            strict = StrictSchema(input_schema)
            if strict.union_count <= unions_max:
                return {"data": strict.schema}, strict.union_count
        description += f" It must match this JSON Schema: {json.dumps(dict(input_schema), ensure_ascii=False)}"
    return {"data_json": {"type": "string", "description": description}}, 0


def _task_schema(name: str, task_type: Mapping[str, Any], data: Schema, has_claims: bool) -> Schema:
    fields = {
        "task_type": {"type": "string", "enum": [name]},  # OpenAI tells the variants apart by their first field.
        "name": {"type": "string", "description": "A unique name."},
        **data,
        "dependencies": _strings("The names of the tasks whose results it needs."),
    }
    if offered := task_type.get("capabilities"):
        levels = {capability: {"type": "number", "description": f"From 0 to {top}."} for capability, top in offered.items()}
        fields["capabilities"] = closed(levels) | {"description": "The lowest levels that the agent needs, or 0."}
    if has_claims:
        fields["reads"] = _strings("The resources that must not change while it runs.")
        fields["writes"] = _strings("The resources that it changes.")
    description = task_type.get("description")
    return closed(fields) | ({"description": description} if description else {})


def _strings(description: str) -> Schema:
    return {"type": "array", "items": {"type": "string"}, "description": description}
