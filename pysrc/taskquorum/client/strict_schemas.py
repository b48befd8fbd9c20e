"""Rewrites a JSON Schema with only the keywords that the strict modes of OpenAI, Anthropic and Gemini all accept.

Objects are closed, and all their fields are required. References are written out. A constraint such as `minimum` moves into the
description, where the model still reads it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote

Schema = dict[str, Any]

DEPTH_MAX: Final = 6
"""OpenAI allows ten levels, of which a plan needs three. A recursive schema, which Anthropic refuses, exceeds this limit too."""
PARTS_MAX: Final = 300
"""The limit on the schemas within one schema, after its references have been written out."""

_SCALARS: Final = ("string", "integer", "number", "boolean", "null")
_NULL: Final = {"type": "null"}
_SILENT: Final = ("$schema", "$id", "$defs", "definitions", "$comment", "title", "discriminator")
"""The keywords that say nothing about the values."""
_EXTENDING: Final = ("allOf", "anyOf", "oneOf", "if", "patternProperties", "prefixItems")
"""The keywords that can give an object or an array more than its `properties` or `items`."""


class NotStrictError(Exception):
    """The strict modes cannot express all values that a schema allows, such as a dictionary with any keys."""


def closed(fields: Schema) -> Schema:
    return {"type": "object", "properties": fields, "required": list(fields), "additionalProperties": False}


class StrictSchema:
    """The strict form of a schema.

    Attributes:
        schema: The rewritten schema.
        union_count: The number of its `anyOf` keywords.
    """

    def __init__(self, original: Mapping[str, Any]) -> None:
        """Raises NotStrictError."""
        self._root = original
        self._part_count = 0
        self.union_count = 0
        self.schema = self._rewritten(original, 0)

    def _rewritten(self, part: Any, depth: int) -> Schema:
        self._part_count += 1
        if not isinstance(part, Mapping) or depth > DEPTH_MAX or self._part_count > PARTS_MAX:
            raise NotStrictError
        rest = {name: value for name, value in part.items() if name not in _SILENT}
        if "$ref" in rest:
            return self._rewritten(_merged(self._target(rest.pop("$ref")), rest), depth)
        if len(_list(rest.get("allOf", []))) == 1:
            return self._rewritten(_merged(rest.pop("allOf")[0], rest), depth)
        notes = [str(rest.pop("description"))] if "description" in rest else []
        strict = self._structure(rest, depth)
        if rest:
            notes.append(json.dumps(rest, ensure_ascii=False))
        return strict | {"description": " ".join(notes)} if notes else strict

    def _target(self, reference: Any) -> Any:
        if not isinstance(reference, str) or reference[:2] not in ("#", "#/"):
            raise NotStrictError
        target: Any = self._root
        for name in unquote(reference).split("/")[1:]:
            target = target.get(name.replace("~1", "/").replace("~0", "~")) if isinstance(target, Mapping) else None
        return target

    def _structure(self, rest: Schema, depth: int) -> Schema:
        """Returns the strict keywords of one schema, and removes the keywords that they replace from `rest`."""
        values = [rest["const"]] if "const" in rest else _list(rest.get("enum", []))
        choices = [value for value in values if value is not None]
        value_types = set(map(type, choices))
        kind = rest.pop("type", None)
        if value_types in ({str}, {int}):
            rest.pop("const" if "const" in rest else "enum")
            enum = {"type": "string" if value_types == {str} else "integer", "enum": choices}
            type_allows_null = kind is None or (isinstance(kind, list) and "null" in kind)
            return self._union([enum, _NULL], rest, depth) if None in values and type_allows_null else enum
        if kind is None:
            return self._union(_list(rest.pop("anyOf", None) or rest.pop("oneOf", None)), rest, depth)
        if isinstance(kind, list):
            variants = [rest | {"type": one} for one in kind]
            rest.clear()
            return self._union(variants, rest, depth)
        if kind in _SCALARS:
            return {"type": kind}
        if not rest.keys().isdisjoint(_EXTENDING):
            raise NotStrictError
        if kind == "array":
            return {"type": "array", "items": self._rewritten(rest.pop("items", None), depth + 1)}
        return self._object(rest, depth)

    def _union(self, variants: list[Any], rest: Schema, depth: int) -> Schema:
        if not variants or "properties" in rest or "items" in rest:
            raise NotStrictError
        self.union_count += 1
        return {"anyOf": [self._rewritten(variant, depth + 1) for variant in variants]}

    def _object(self, rest: Schema, depth: int) -> Schema:
        fields = rest.pop("properties", None)
        required = _list(rest.pop("required", []))
        if not isinstance(fields, Mapping) or rest.pop("additionalProperties", False) is not False:
            raise NotStrictError
        # The model must write every field, so it can leave one out only by writing its default.
        optional = {name: field for name, field in fields.items() if name not in required}
        if not all(isinstance(field, Mapping) and "default" in field for field in optional.values()):
            raise NotStrictError
        if not all(isinstance(name, str) and name in fields for name in required):
            raise NotStrictError
        strict = {name: self._rewritten(field, depth + 1) for name, field in fields.items()}
        if any(field["default"] is None and not _allows_null(strict[name]) for name, field in optional.items()):
            raise NotStrictError
        return closed(strict)


def _allows_null(strict: Schema) -> bool:
    return strict.get("type") == "null" or any(map(_allows_null, strict.get("anyOf", ())))


def _merged(inner: Any, outer: Schema) -> Schema:
    """Joins a schema with the keywords beside the reference to it."""
    if not isinstance(inner, Mapping) or "properties" in outer:
        raise NotStrictError
    return {**inner, **outer}


def _list(value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise NotStrictError
    return value
