"""Types that Pydantic 2 or msgspec check. Neither is a dependency: each is imported only for a type that was made with it."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Collection, Sequence
from importlib import import_module
from typing import Annotated, Any, Final, get_args, get_origin

from taskquorum.common.json_values import encode, text_of

_MSGSPEC_PLACE: Final = re.compile(r"(.*) - at (?:`key` in )?`\$([^`]*)`", re.S)
_MSGSPEC_PART: Final = re.compile(r"\.([^.\[]+)|\[(\d+|\.\.\.)\]")
_MSGSPEC_MISSING: Final = re.compile(r"Object missing required field `(.*)`")


class Mismatch(Exception):
    """A value does not fit; `path` leads to it by names and positions."""

    def __init__(self, reason: str, path: Sequence[str | int] = ()) -> None:
        super().__init__(reason)
        self.reason = reason
        self.path = path


def checker(kind: Any, converter: Callable[[Any], Callable[[Any, str], Any]]) -> Callable[[Any], Any] | None:
    """What makes a `kind` of decoded JSON and raises Mismatch; None for a type of neither library. `converter` is for the types
    in a struct that msgspec does not know."""
    origin = get_origin(kind) or kind
    marks = get_args(kind)[1:] if origin is Annotated else ()
    packages = {type(mark).__module__.partition(".")[0] for mark in marks}
    if hasattr(origin, "__struct_fields__") or "msgspec" in packages:
        return _by_msgspec(kind, converter)
    is_pydantic = hasattr(origin, "__get_pydantic_core_schema__") or hasattr(origin, "__pydantic_validator__")
    if is_pydantic or "pydantic" in packages or ("annotated_types" in packages and "pydantic" in sys.modules):
        return _by_pydantic(kind)
    return None


def member_names(kind: Any) -> Collection[str] | None:
    """The members that the JSON of a model or struct may have; None for other types."""
    origin = get_origin(kind) or kind
    if hasattr(origin, "__struct_fields__"):
        return {*origin.__struct_encode_fields__, origin.__struct_config__.tag_field}
    if isinstance(origin, type) and isinstance(fields := getattr(origin, "model_fields", None), dict):
        return {*fields, *(one.alias for one in fields.values())}
    return None


def _by_pydantic(kind: Any) -> Callable[[Any], Any]:
    pydantic = import_module("pydantic")
    adapter = pydantic.TypeAdapter(kind)
    # `encode` writes a model by the names of its fields, other programs by their aliases.
    options = {"by_alias": True, "by_name": True} if "by_name" in inspect.signature(adapter.validate_json).parameters else {}

    def check(value: Any) -> Any:
        try:
            return adapter.validate_json(encode(value, "value"), **options)  # As JSON: strict models take dates as text there.
        except pydantic.ValidationError as error:
            first, more = error.errors()[0], error.error_count() - 1
            path = _path_in(value, first["loc"], first["type"] == "missing")
            raise Mismatch(first["msg"] + (f" (and {more} more)" if more else ""), path) from error

    return check


def _path_in(value: Any, location: Sequence[str | int], is_missing: bool) -> list[str | int]:
    """Pydantic's location without the names of union members, which are no place in the value."""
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
        raise TypeError(f"{kind!r}: {error}: define or import it at the top level of the module") from error

    def check(value: Any) -> Any:
        try:
            return decoder.decode(encode(value, "value"))
        except msgspec.ValidationError as error:
            found = _MSGSPEC_PLACE.fullmatch(text_of(error))
            reason, place = found.groups() if found else (text_of(error), "")
            # msgspec does not say which key of a mapping it was.
            path = [name or position.replace("...", "*") for name, position in _MSGSPEC_PART.findall(place)]
            if missing := _MSGSPEC_MISSING.fullmatch(reason):
                reason, path = "is missing", [*path, missing[1]]
            raise Mismatch(reason, path) from error

    return check
