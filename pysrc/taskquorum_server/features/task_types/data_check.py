"""Checks a task's data against those parts of a published schema that the node can evaluate in bounded time.

A model then learns of a usual mistake at once, and no task is started. An agent with typed input checks the rest.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from taskquorum.common.arrays import DATA_MEMBER
from taskquorum.errors import InvalidError
from taskquorum_server._native import BLOB_REFERENCE
from taskquorum_server.http import json_schema

CHECKED_PARTS_MAX: Final = 200
"""Maximum number of subschemas that the data is checked against. References can make a small schema expand exponentially."""
DEFINITIONS: Final = ("$defs", "definitions")
_BOUNDS: Final = ("minLength", "maxLength", "minItems", "maxItems", "minimum", "maximum")


class DataCheck:
    """Checks values against one schema. Without a schema, it accepts every value."""

    def __init__(self, schema: Mapping[str, Any] | None) -> None:
        self._subset = msgspec.json.encode(_Subset(schema or {}).of(schema))
        try:
            json_schema.check_size(self._subset, "")
            json_schema.decoder(self._subset)
        except InvalidError:
            self._subset = b"{}"  # The schema is too large or malformed, which is not the caller's mistake.

    def check(self, data: bytes, pointer: str) -> None:
        """Raises ProblemError, with a field under `pointer`, if the data does not match. Data with blobs or arrays passes."""
        if BLOB_REFERENCE.encode() in data or DATA_MEMBER.encode() in data:
            return
        try:
            json_schema.decoder(self._subset).decode(data)
        except msgspec.ValidationError as error:
            if "got `float`" not in str(error) or not _has_whole_floats(data):
                json_schema.check(self._subset, data, pointer)


def _has_whole_floats(data: bytes) -> bool:
    """Returns whether the data has a number such as `5.0`, which JSON Schema counts as an integer and msgspec does not."""
    floats: list[str] = []
    msgspec.json.Decoder(float_hook=floats.append).decode(data)
    return any(float(text).is_integer() for text in floats)


class _Subset:
    """Reduces a schema to keywords that `json_schema` supports. The result accepts every value that the original accepts."""

    def __init__(self, root: Mapping[str, Any]) -> None:
        self._root = root
        self._parts_left = CHECKED_PARTS_MAX

    def of(self, part: Any, depth_left: int = 8) -> dict[str, Any]:
        self._parts_left -= 1
        if not isinstance(part, Mapping) or self._parts_left < 0 or not depth_left:
            return {}
        if "$ref" in part:
            holder, _, name = str(part["$ref"]).removeprefix("#/").partition("/")
            definitions = self._root.get(holder) if holder in DEFINITIONS else None
            return self.of(definitions.get(name), depth_left - 1) if isinstance(definitions, Mapping) else {}
        choices = part.get("enum")
        if isinstance(choices, list) and all(isinstance(choice, str) for choice in choices):
            return {"enum": choices}
        kinds = part.get("type")
        if kinds is None or part.get("nullable") or (isinstance(kinds, list) and "integer" in kinds and "number" in kinds):
            return {}
        subset = {name: part[name] for name in ("type", "required", *_BOUNDS) if name in part}
        if "items" in part and "prefixItems" not in part:
            subset["items"] = self.of(part["items"], depth_left - 1)
        if isinstance(fields := part.get("properties"), Mapping):
            subset["properties"] = {name: self.of(field, depth_left - 1) for name, field in fields.items()}
        if part.get("additionalProperties") is False and "patternProperties" not in part:
            subset["additionalProperties"] = False
        return subset
