"""Validates and describes types with Pydantic 2 or msgspec. Both are optional, and are imported only for their own types."""

from __future__ import annotations

import inspect
import json
import re
import sys
from collections.abc import Callable, Collection, Sequence
from importlib import import_module
from typing import Annotated, Any, Final, Literal, get_args, get_origin

from taskquorum.common.json_values import encode_with_constants, text_of
from taskquorum.common.non_finite import has_non_finite
from taskquorum.common.pydantic_input import input_adapter

_MSGSPEC_PLACE: Final = re.compile(r"(.*) - at (?:`key` in )?`\$([^`]*)`", re.S)
_MSGSPEC_PART: Final = re.compile(r"\.([^.\[]+)|\[(\d+|\.\.\.)\]")
_MSGSPEC_MISSING: Final = re.compile(r"Object missing required field `(.*)`")


class Mismatch(Exception):
    """Raised when a value does not match its type. `path` has the field names and indexes that lead to the value."""

    def __init__(self, reason: str, path: Sequence[str | int] = ()) -> None:
        super().__init__(reason)
        self.reason = reason
        self.path = path


def checker(kind: Any, converter: Callable[[Any], Callable[[Any, str], Any]]) -> Callable[[Any], Any] | None:
    """Returns a function that converts decoded JSON to `kind` or raises Mismatch. Returns None if neither library defines `kind`.

    `converter` handles the types inside a struct that msgspec does not support.
    """
    library = library_of(kind)
    return _by_msgspec(kind, converter) if library == "msgspec" else _by_pydantic(kind) if library else None


def library_of(kind: Any) -> Literal["msgspec", "pydantic"] | None:
    """Returns the library that validates a type, or None if neither does."""
    origin = get_origin(kind) or kind
    marks = get_args(kind)[1:] if origin is Annotated else ()
    packages = {type(mark).__module__.partition(".")[0] for mark in marks}
    if hasattr(origin, "__struct_fields__") or "msgspec" in packages:
        return "msgspec"
    is_pydantic = hasattr(origin, "__get_pydantic_core_schema__") or hasattr(origin, "__pydantic_validator__")
    if is_pydantic or "pydantic" in packages or ("annotated_types" in packages and "pydantic" in sys.modules):
        return "pydantic"
    return None


def json_schema(
    kind: Any, prefix: str, suffix: str, describe: Callable[[Any], dict[str, Any]]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns the JSON Schema of a library's type, and the definitions that it refers to as `prefix + name + suffix`.

    `describe` handles the types inside a struct that msgspec does not support. Pydantic's unsupported parts accept any value.
    """
    if library_of(kind) == "msgspec":
        (schema,), definitions = import_module("msgspec").json.schema_components(
            [kind], schema_hook=describe, ref_template=f"{prefix}{{name}}{suffix}"
        )
        return schema, definitions
    strict = import_module("pydantic.json_schema").GenerateJsonSchema
    lenient = type("Lenient", (strict,), {"handle_invalid_for_json_schema": lambda *_: {}})
    adapter = import_module("pydantic").TypeAdapter(kind)
    schema = adapter.json_schema(ref_template=f"{prefix}{{model}}{suffix}", schema_generator=lenient)
    return schema, schema.pop("$defs", {})


def is_client_response(kind: Any) -> bool:
    """Returns whether `kind` is a response type of the openai or anthropic client."""
    bases = (base for base in getattr(kind, "__mro__", ()) if base.__name__ == "BaseModel")
    return any(base.__module__.partition(".")[0] in ("openai", "anthropic") for base in bases)


def construct(kind: Any, value: Any) -> Any:
    """Builds a client's response type without validation. Servers send values that these types do not list."""
    if not isinstance(value, dict):
        raise Mismatch(f"expected an object ({kind.__name__}), got {value!r:.100}")
    return kind.construct(**value)


def member_names(kind: Any) -> Collection[str] | None:
    """Returns the JSON field names that a Pydantic model or msgspec struct accepts, or None for other types."""
    origin = get_origin(kind) or kind
    if hasattr(origin, "__struct_fields__"):
        return {*origin.__struct_encode_fields__, origin.__struct_config__.tag_field}
    if isinstance(origin, type) and isinstance(fields := getattr(origin, "model_fields", None), dict):
        return {*fields, *(one.alias for one in fields.values())}
    return None


def _by_pydantic(kind: Any) -> Callable[[Any], Any]:
    pydantic = import_module("pydantic")
    adapter = pydantic.TypeAdapter(kind)
    # Both forms are accepted, because `encode` uses a model's field names while other programs use its aliases.
    options = {"by_alias": True, "by_name": True} if "by_name" in inspect.signature(adapter.validate_json).parameters else {}

    as_input = input_adapter(adapter.core_schema) if options else lambda value: value

    def check(value: Any) -> Any:
        try:
            # The value is validated as JSON, because strict models accept dates as strings only in JSON mode.
            return adapter.validate_json(encode_with_constants(as_input(value), "value"), **options)
        except pydantic.ValidationError as error:
            first = error.errors()[0]
            more = error.error_count() - 1
            path = _path_in(value, first["loc"], first["type"] == "missing")
            raise Mismatch(first["msg"] + (f" (and {more} more)" if more else ""), path) from error

    return check


def _path_in(value: Any, location: Sequence[str | int], is_missing: bool) -> list[str | int]:
    """Converts Pydantic's error location to a path in the value, by dropping the names of union members."""
    path = []
    for at, part in enumerate(location, 1):
        if (isinstance(value, dict) and part in value) or (isinstance(value, list) and part in range(len(value))):
            value = value[part]  # type: ignore[index]
            path.append(part)
        elif is_missing and at == len(location):
            path.append(part)
    return path


def _by_msgspec(kind: Any, converter: Callable[[Any], Callable[[Any, str], Any]]) -> Callable[[Any], Any]:
    msgspec = import_module("msgspec")
    try:
        decoder = msgspec.json.Decoder(kind, dec_hook=lambda inner, value: converter(inner)(value, inner.__name__))
    except NameError as error:
        raise TypeError(
            f"cannot resolve the annotations of {kind!r}: {error}. Define or import that name at the top level of the module"
        ) from error

    def check(value: Any) -> Any:
        try:
            raw = encode_with_constants(value, "value")
            if (b"NaN" in raw or b"Infinity" in raw) and has_non_finite([value]):  # msgspec's JSON decoder rejects these.
                return msgspec.convert(json.loads(raw), kind, str_keys=True, dec_hook=decoder.dec_hook)
            return decoder.decode(raw)
        except msgspec.ValidationError as error:
            found = _MSGSPEC_PLACE.fullmatch(text_of(error))
            reason, place = found.groups() if found else (text_of(error), "")
            # msgspec does not report the key of a mapping, so `*` is shown in its place.
            path = [name or position.replace("...", "*") for name, position in _MSGSPEC_PART.findall(place)]
            if missing := _MSGSPEC_MISSING.fullmatch(reason):
                reason = "is missing"
                path = [*path, missing[1]]
            raise Mismatch(reason, path) from error

    return check
