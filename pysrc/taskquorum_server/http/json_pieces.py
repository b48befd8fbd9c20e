"""Decodes JSON with very many values in pieces, with a pause between them (`turns.py`).

msgspec decodes a whole document in one call, and it checks the length of a list only after it has built every item. For 8 MiB of
small values that takes seconds and hundreds of megabytes. This module follows the expected type down to lists and maps, checks
their lengths first, and then decodes their items a few at a time.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from functools import cache
from types import UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._http import json_runs
from taskquorum_server.http.problems import step
from taskquorum_server.process.turns import paced, pause

VALUES_AT_ONCE_MAX: Final = 10_000
RUN_BYTES: Final = 2 * VALUES_AT_ONCE_MAX
"""JSON text of up to this size is safe to decode in one call. It cannot hold more than VALUES_AT_ONCE_MAX values, because a value
and its comma take at least two bytes.
"""

DecodeAtOnce = Callable[[msgspec.json.Decoder[Any], bytes, str], Any]
"""Decodes a short JSON text, given its JSON pointer. Raises ProblemError."""

_decode_array: Final = msgspec.json.Decoder(list[Raw]).decode
_decode_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode


def has_many_values(text: bytes) -> bool:
    """Whether the text may have too many values for one call of msgspec."""
    return len(text) > RUN_BYTES and text.count(b",") > VALUES_AT_ONCE_MAX


def count(text: bytes) -> int:
    """Counts the items of an array or the fields of an object without decoding them."""
    return sum(items for _, _, items in json_runs(text, len(text)))


def members(text: bytes) -> dict[str, Raw]:
    """Returns the fields of a well-formed object."""
    found: dict[str, Raw] = {}
    for start, end, _ in paced(json_runs(text, RUN_BYTES)):
        found.update(_decode_object(b"{%b}" % text[start:end]))
    return found


def items(text: bytes) -> Iterator[Raw]:
    """Yields the items of a well-formed array."""
    for start, end, _ in json_runs(text, RUN_BYTES):
        yield from paced(_decode_array(b"[%b]" % text[start:end]))


def decode(kind: Any, text: bytes, pointer: str, at_once: DecodeAtOnce) -> Any:
    """Decodes well-formed JSON without leading white space as `kind`. Raises ProblemError with a field below `pointer`."""
    pause()
    container = _container(kind, text[:1]) if has_many_values(text) else None
    if container is None:
        return at_once(_decoder(kind), text, pointer)
    if get_origin(container.kind) is None:
        return _struct(container.kind, text, pointer, at_once)
    runs = json_runs(text, RUN_BYTES)
    length = sum(run[2] for run in runs)
    is_list = get_origin(container.kind) is list
    if container.length_max is not None and length > container.length_max:
        what = "items" if is_list else "fields"
        raise InvalidError(f"at most {container.length_max} {what} are allowed, got {length}", field=pointer)
    if is_list:
        return _list(container.kind, text, runs, pointer, at_once)
    key, value = get_args(container.kind)
    raws = at_once(_decoder(dict[key, Raw]), text, pointer)  # type: ignore[valid-type]
    return {name: decode(value, bytes(raw), f"{pointer}/{step(name[:200])}", at_once) for name, raw in raws.items()}


def _list(kind: Any, text: bytes, runs: list[tuple[int, int, int]], pointer: str, at_once: DecodeAtOnce) -> list[Any]:
    [item_kind] = get_args(kind)
    decoded: list[Any] = []
    for start, end, length in paced(runs):
        run = b"[%b]" % text[start:end]
        if length > 1:
            try:
                decoded += at_once(_decoder(kind), run, pointer)
                continue
            except ProblemError:
                pass  # The error's index is relative to this chunk, so decode item by item below to get the right one.
        for raw in _decode_array(run):
            decoded.append(decode(item_kind, bytes(raw), f"{pointer}/{len(decoded)}", at_once))
    return decoded


def _struct(kind: type[Struct], text: bytes, pointer: str, at_once: DecodeAtOnce) -> Struct:
    outline = at_once(_outline_decoder(kind), text, pointer)
    values = {}
    for field in _fields(kind):
        raw = getattr(outline, field.name)
        if raw is UNSET:
            continue
        member = bytes(raw)
        try:
            values[field.name] = decode(field.type, member, f"{pointer}/{field.encode_name}", at_once)
        except ProblemError:
            if member != b"null" or field.required:  # A null in an optional field is treated as if the field were omitted.
                raise
    try:
        return kind(**values)
    except ValueError as error:  # Raised by `__post_init__`.
        raise InvalidError(str(error), field=pointer) from error


class _Container(NamedTuple):
    kind: Any
    """A list, dict or Struct type."""
    length_max: int | None


@cache
def _container(kind: Any, bracket: bytes, length_max: int | None = None) -> _Container | None:
    """Returns the list, dict or Struct alternative of `kind` whose JSON starts with `bracket`, or None if there is none."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin is Annotated:
        bounds = [meta.max_length for meta in arguments[1:] if isinstance(meta, Meta) and meta.max_length is not None]
        return _container(arguments[0], bracket, min(bounds, default=length_max))
    if origin in (Union, UnionType):
        return next(filter(None, (_container(one, bracket) for one in arguments)), None)
    is_object = origin is dict or (origin is None and inspect.isclass(kind) and issubclass(kind, Struct))
    return _Container(kind, length_max) if (origin is list and bracket == b"[") or (is_object and bracket == b"{") else None


_decoder: Final[Callable[[Any], msgspec.json.Decoder[Any]]] = cache(msgspec.json.Decoder)
_fields: Final = cache(msgspec.structs.fields)


@cache
def _outline_decoder(kind: type[Struct]) -> msgspec.json.Decoder[Any]:
    """Returns a decoder that checks a struct's field names and leaves their values as raw JSON."""
    fields: list[Any] = [(one.name, Raw) if one.required else (one.name, Raw | UnsetType, UNSET) for one in _fields(kind)]
    names = {one.name: one.encode_name for one in _fields(kind)}
    is_closed = kind.__struct_config__.forbid_unknown_fields
    return msgspec.json.Decoder(
        msgspec.defstruct(kind.__name__, fields, kw_only=True, rename=names, forbid_unknown_fields=is_closed)
    )
