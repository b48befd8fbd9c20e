"""Checks the form of the keywords in a published JSON Schema, in linear time. Unknown keywords are allowed."""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, Struct, field

_Type = Literal["object", "array", "string", "number", "integer", "boolean", "null"]
_Count = Annotated[float, Meta(ge=0, multiple_of=1)]


class _Schema(Struct, rename="camel", gc=False):
    type: _Type | tuple[_Type, ...] = ()
    title: str = ""
    description: str = ""
    format: str = ""
    pattern: str = ""
    ref: str = field(default="", name="$ref")
    enum: tuple[Any, ...] = ()
    examples: tuple[Any, ...] = ()
    required: tuple[str, ...] = ()
    properties: dict[str, _Schema | bool] = {}
    pattern_properties: dict[str, _Schema | bool] = {}
    definitions: dict[str, _Schema | bool] = {}
    defs: dict[str, _Schema | bool] = field(default_factory=dict, name="$defs")
    additional_properties: _Schema | bool = True
    property_names: _Schema | bool = True
    contains: _Schema | bool = True
    not_: _Schema | bool = field(default=True, name="not")
    if_: _Schema | bool = field(default=True, name="if")
    then: _Schema | bool = True
    else_: _Schema | bool = field(default=True, name="else")
    items: _Schema | bool | tuple[_Schema | bool, ...] = True
    prefix_items: tuple[_Schema | bool, ...] = ()
    any_of: tuple[_Schema | bool, ...] = ()
    all_of: tuple[_Schema | bool, ...] = ()
    one_of: tuple[_Schema | bool, ...] = ()
    unique_items: bool = False
    minimum: float = 0
    maximum: float = 0
    exclusive_minimum: float | bool = 0
    exclusive_maximum: float | bool = 0
    multiple_of: float = 1
    min_length: _Count = 0
    max_length: _Count = 0
    min_items: _Count = 0
    max_items: _Count = 0
    min_properties: _Count = 0
    max_properties: _Count = 0


_decode: Final = msgspec.json.Decoder(_Schema | None).decode


def mistake_in(schema: bytes) -> str:
    """Describes the first mistake in the JSON of a schema, or returns an empty string."""
    try:
        _decode(schema)
    except (msgspec.ValidationError, RecursionError) as error:
        return str(error)[:300]
    return ""
