"""Converts the dump of a Pydantic model into input that validates to an equal model.

A dump is not always valid input. A field can be dumped under one name and read under another, a `Json[...]` field is dumped as a
value but read as a string, and a computed field may be forbidden as input. The stored JSON remains the ordinary dump, because
other programs read it too. This module undoes the differences by following the model's core schema.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from taskquorum.common.json_values import decode, encode_with_constants

_Schema = Mapping[str, Any]
_RECORDS: Final = ("model-fields", "dataclass-args", "typed-dict")
_NO_SCHEMAS: Final = ("metadata", "default", "serialization")
"""The keys of a core schema that do not contain input schemas."""


def input_adapter(schema: _Schema) -> Callable[[Any], Any]:
    """Returns a function that prepares decoded JSON for validation. Values that are not a dump of the model stay unchanged."""
    parts = list(_parts(schema))
    if not any(
        part["type"] == "json" or part.keys() & {"validation_alias", "serialization_alias", "property_name"} for part in parts
    ):
        return lambda value: value
    adapter = _Adapter({part["ref"]: part for part in parts if "ref" in part})
    return lambda value: adapter.adapt(schema, value, {})


def _parts(schema: Any) -> Iterator[_Schema]:
    if isinstance(schema, dict):
        is_schema = isinstance(schema.get("type"), str)
        if is_schema:
            yield schema
        schema = [item for name, item in schema.items() if not (is_schema and name in _NO_SCHEMAS)]
    if isinstance(schema, list | tuple):
        for item in schema:
            yield from _parts(item)


def _fields(record: _Schema) -> Mapping[str, _Schema]:
    fields = record["fields"]
    return fields if isinstance(fields, dict) else {field["name"]: field for field in fields}


def _dumped_names(record: _Schema, config: _Schema) -> dict[str, str]:
    """Returns the name under which each field is dumped. `encode` writes the fields of a dataclass by their names."""
    by_alias = config.get("serialize_by_alias") and record["type"] != "dataclass-args"
    fields = {name: field for name, field in _fields(record).items() if not field.get("serialization_exclude")}
    return {name: field.get("serialization_alias", name) if by_alias else name for name, field in fields.items()}


def _input_name(name: str, field: _Schema) -> str:
    """Returns the key under which Pydantic looks for a field first. If it has only nested-path aliases, returns its own name."""
    alias = field.get("validation_alias", name)
    if isinstance(alias, str):
        return alias
    paths = alias if isinstance(alias[0], list) else [alias]
    return next((path[0] for path in paths if len(path) == 1), name)


class _Adapter:
    def __init__(self, definitions: Mapping[str, _Schema]) -> None:
        self._definitions = definitions

    def adapt(self, schema: _Schema, value: Any, config: _Schema) -> Any:
        schema, config = self._unwrapped(schema, config)
        kind = schema["type"]
        if kind == "json":
            return _json_text(schema, value)
        if kind == "nullable":
            return None if value is None else self.adapt(schema["schema"], value, config)
        if kind in ("union", "tagged-union"):
            member = self._member(schema, value, config)
            return value if member is None else self.adapt(member, value, config)
        if isinstance(value, list) and (items := schema.get("items_schema")):
            items = items if isinstance(items, list) else [items]
            return [self.adapt(items[min(at, len(items) - 1)], item, config) for at, item in enumerate(value)]
        if isinstance(value, dict) and "values_schema" in schema:
            return {name: self.adapt(schema["values_schema"], item, config) for name, item in value.items()}
        if isinstance(value, dict) and kind in _RECORDS:
            return self._record(schema, value, config)
        return value

    def _unwrapped(self, schema: _Schema, config: _Schema) -> tuple[_Schema, _Schema]:
        """Skips the wrapper schemas that only add a class, a default or a validator, and returns the inner schema."""
        while True:
            config = schema.get("config", config)
            if schema["type"] == "definition-ref":
                inner = self._definitions.get(schema["schema_ref"])
            elif schema["type"] in ("json", "nullable"):
                inner = None
            else:
                inner = schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema")
            if inner is None:
                return schema, config
            schema = inner

    def _member(self, union: _Schema, value: Any, config: _Schema) -> _Schema | None:
        """Returns the schema of the union member from which the value was dumped, or None if that is ambiguous."""
        choices = union["choices"].values() if isinstance(union["choices"], dict) else union["choices"]
        members = {id(one): one for one in (choice[0] if isinstance(choice, tuple) else choice for choice in choices)}
        fitting = [member for member in members.values() if self._could_be(member, value, config)]
        return fitting[0] if len(fitting) == 1 else None

    def _could_be(self, schema: _Schema, value: Any, config: _Schema) -> bool:
        schema, config = self._unwrapped(schema, config)
        if schema["type"] not in _RECORDS:
            return isinstance(value, list) and "items_schema" in schema
        names = _dumped_names(schema, config)
        if not isinstance(value, dict) or value.keys() - _computed(schema) != set(names.values()):
            return False
        fields = _fields(schema)
        tags = {dumped: self._unwrapped(fields[name]["schema"], config)[0].get("expected") for name, dumped in names.items()}
        return all(expected is None or value[dumped] in expected for dumped, expected in tags.items())

    def _record(self, record: _Schema, value: dict[str, Any], config: _Schema) -> dict[str, Any]:
        names = _dumped_names(record, config)
        fields = _fields(record)
        if not value.keys() >= set(names.values()):
            return value
        taken = {*names.values(), *_computed(record)}
        adapted = {name: item for name, item in value.items() if name not in taken}
        for name, dumped in names.items():
            item = self.adapt(fields[name]["schema"], value[dumped], config)
            read_as = _input_name(name, fields[name])
            # The field keeps its name where possible, because the model's own validators may look it up by that name.
            is_found = dumped == name and read_as not in value and not _is_alias_of_another(name, fields)
            adapted.setdefault(name if is_found else read_as, item)
        return adapted


def _is_alias_of_another(name: str, fields: Mapping[str, _Schema]) -> bool:
    return any(
        other != name and _input_name(other, field) == name for other, field in fields.items() if "validation_alias" in field
    )


def _computed(record: _Schema) -> set[str]:
    """Returns the names under which computed fields may be dumped."""
    return {field[name] for field in record.get("computed_fields", ()) for name in ("property_name", "alias") if name in field}


def _json_text(schema: _Schema, value: Any) -> Any:
    """Returns the input for a `Json[...]` field. A string that is already JSON is kept, unless the field holds a string."""
    if isinstance(value, str) and schema.get("schema", {}).get("type") != "str":
        try:
            decode(value)
        except ValueError:
            pass
        else:
            return value
    elif isinstance(value, str) and value[:1] == '"':
        return value
    return encode_with_constants(value, "value").decode()
