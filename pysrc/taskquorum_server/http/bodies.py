"""How JSON enters the server: validation of the text, and decoding.

What always holds: an accepted value reads back the same everywhere. So numbers that readers would round or cannot hold are
refused, and so are half a surrogate pair and what nests too deep. Of a duplicate member the last counts, as in Python and
JavaScript. A user's own JSON is not interpreted further: it is stored and answered as the text that was sent.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from difflib import get_close_matches
from functools import lru_cache
from typing import Any, Final, TypeVar, cast

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.json_errors import BYTE_ORDER_MARK, place
from taskquorum.common.protocol import BODY_BYTES_MAX, JSON_DEPTH_MAX
from taskquorum.errors import InvalidError, MalformedError, ProblemError
from taskquorum_server._http import json_path, scan_json
from taskquorum_server.http import problems

T = TypeVar("T")

REPAIRS_MAX: Final = 16
"""Kinds of members in one body that are read as what was meant (`_decode_repaired`)."""
NAMES_SHOWN_MAX: Final = 8
_STEPS_SHOWN_MAX: Final = 8
_NUL: Final = b"\\u0000"
_PROSE: Final = frozenset({"message", "text", "prompt", "refuse", "reason", "description"})
"""Members of structs that hold free text: any character is allowed. All other texts are names."""
_NUMBER: Final = re.compile(rb"[-+.0-9eE]+")


def strip_bom(body: bytes) -> bytes:
    """The body without the byte order mark that some editors begin a file with."""
    return body[3:] if body.startswith(BYTE_ORDER_MARK) else body


def check_text(text: bytes, base: str = "") -> None:
    """Refuses JSON text that would not come back as it is. `base` is the JSON pointer of where it stands.

    Raises InvalidError for a number and MalformedError for the rest, with the pointer to it in `field`.
    """
    found = scan_json(text, JSON_DEPTH_MAX)
    if found is not None:
        raise _refusal(text, base, *found)


def _refusal(text: bytes, base: str, what: int, offset: int) -> ProblemError:
    field = (base + _pointer(text, offset)) or None
    match what:
        case 1:
            return MalformedError(f"the JSON nests deeper than {JSON_DEPTH_MAX} levels", code="too_deep", field=field)
        case 2:
            number = _NUMBER.match(text, offset - (text[offset - 1 : offset] == b"-"))
            shown = number[0].decode() if number else ""
            shown = shown if len(shown) <= 40 else f"{shown[:37]}… ({len(shown)} digits)"
            detail = f"{shown} does not fit a number of 64 bits, so that readers would change it: send it as text"
            return InvalidError(detail, code="number_out_of_range", field=field)
        case 3:
            return MalformedError("the JSON holds half of a surrogate pair", code="malformed_json", field=field)
        case _:
            detail = f"the body is not UTF-8: {place(text, offset)} has the byte 0x{text[offset]:02X}"
            return MalformedError(detail, code="malformed_json", field=field)


def _pointer(text: bytes, offset: int) -> str:
    """The JSON pointer to what stands at an offset, at most _STEPS_SHOWN_MAX steps of it."""
    steps = []
    for step in json_path(text, offset)[:_STEPS_SHOWN_MAX]:
        try:
            name = str(step) if isinstance(step, int) else msgspec.json.decode(step, type=str)
        except (msgspec.DecodeError, UnicodeDecodeError):
            break  # The fault is in the name.
        steps.append("/" + problems.step(name[:200]))
    return "".join(steps)


def decode(decoder: msgspec.json.Decoder[T], text: bytes, base: str = "") -> T:
    """JSON text that was checked, as a struct. `base` is the JSON pointer of where it stands in the body.

    Raises ProblemError 400 or 422 that names the field and what is wrong with it.
    """
    try:
        try:
            value = decoder.decode(text)
        except msgspec.ValidationError as error:
            value = _decode_repaired(decoder, text, base, error)
    except msgspec.DecodeError as error:
        raise problems.from_decode(error, base, text) from error
    except RecursionError as error:
        raise MalformedError("the JSON nests too deep", code="too_deep", field=base or None) from error
    if _NUL in text:
        _check_names(value, base)
    return value


def _check_names(value: Any, at: str) -> None:
    """Raises MalformedError for a NUL character in a name: it would end the name where names are keys."""
    if isinstance(value, str):
        if "\0" in value:
            raise MalformedError("a name holds no NUL character (\\u0000)", code="nul_character", field=at)
    elif isinstance(value, Struct):
        for field in msgspec.structs.fields(value):
            if field.name not in _PROSE:
                _check_names(getattr(value, field.name), f"{at}/{field.encode_name}")
    elif isinstance(value, dict):
        for name, item in value.items():
            _check_names(name, at)
            if name != "task_data":  # Of a template's tasks.
                _check_names(item, f"{at}/{problems.step(str(name))}")
    elif isinstance(value, list):
        for position, item in enumerate(value):
            _check_names(item, f"{at}/{position}")


# ---- what other languages write ------------------------------------------------------------------


def _decode_repaired(decoder: msgspec.json.Decoder[T], text: bytes, base: str, first: msgspec.ValidationError) -> T:
    """Decodes equivalent output of some serialisers: `5.0` for 5, and null for a member that is left out.

    Each round repairs one member wherever it occurs, so that a long list needs no more rounds than a short one.
    """
    error = first
    for _ in range(REPAIRS_MAX if len(text) <= BODY_BYTES_MAX else 0):
        message, steps = problems.located(error)
        repair = next((repair for pattern, repair in _REPAIRS if pattern.fullmatch(message)), None)
        changed = None if repair is None else _apply_repair(text.strip(), steps, repair)
        if changed is None or changed == text:
            break
        text = changed
        try:
            return decoder.decode(text)
        except msgspec.ValidationError as next_error:
            if repair is _drop_null and "missing required" in str(next_error):
                break  # It is needed, so that null is what is wrong.
            error = next_error
    problem = problems.from_validation(error, base)
    if problem.code == "unknown_field":
        path = tuple("0" if step.isdigit() else step for step in problems.located(error)[1])
        problem.detail += _hint(str(problem.field).rpartition("/")[2], _members(cast(Any, decoder.type), path))
    raise problem from error


def _integral(text: bytes) -> bytes:
    number = float(text)
    return b"%d" % number if number.is_integer() and abs(number) < 1 << 53 else text


def _drop_null(text: bytes) -> None:
    return None


_Repair = Callable[[bytes], bytes | None]
"""From a member's text to another; None leaves the member out."""
_REPAIRS: Final[Sequence[tuple[re.Pattern[str], _Repair]]] = (
    (re.compile(r"Expected `[^`]*\bint\b[^`]*`, got `float`"), _integral),
    (re.compile(r"Expected `.*`, got `null`"), _drop_null),
)
_decode_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_decode_array: Final = msgspec.json.Decoder(list[Raw]).decode


def _apply_repair(text: bytes, steps: Sequence[str], repair: _Repair) -> bytes | None:
    """The text with the member at `steps` repaired: in every item of a list, and in every value of a map (`...`). All else
    stays byte for byte. None leaves it out."""
    if not steps:
        # Elsewhere in a list something else may stand at the same place.
        fits = text == b"null" if repair is _drop_null else _NUMBER.fullmatch(text)
        return repair(text) if fits else text
    if text.startswith(b"["):
        items = _decode_array(text)
        return msgspec.json.encode([Raw(_apply_repair(bytes(item), steps[1:], repair) or bytes(item)) for item in items])
    if not text.startswith(b"{"):
        return text
    members = _decode_object(text)
    for name in list(members) if steps[0] == "..." else [name for name in steps[:1] if name in members]:
        changed = _apply_repair(bytes(members[name]), steps[1:], repair)
        if changed is None:
            del members[name]
        else:
            members[name] = Raw(changed)
    return msgspec.json.encode(members)


# ---- members that there are not ------------------------------------------------------------------


def _hint(wrong: str, names: Sequence[str]) -> str:
    """What may have been meant by a member that the object does not have."""
    if near := get_close_matches(wrong, names, 1):
        return f": did you mean {near[0]!r}?"
    return f": there are {', '.join(names)}" if 0 < len(names) <= NAMES_SHOWN_MAX else ""


@lru_cache(256)
def _members(shape: Any, path: tuple[str, ...]) -> list[str]:
    """The names of the members that the object at a path of a body can have."""
    [root], components = msgspec.json.schema_components([shape])

    def parts(schema: Any) -> list[Any]:
        if "$ref" in schema:
            return parts(components[schema["$ref"].rpartition("/")[2]])
        return [part for schema_part in schema["anyOf"] for part in parts(schema_part)] if "anyOf" in schema else [schema]

    found = parts(root)
    for step in path:
        below = [
            schema_part.get("properties", {}).get(step) or schema_part.get("items") or schema_part.get("additionalProperties")
            for schema_part in found
        ]
        found = [part for schema in below if isinstance(schema, dict) for part in parts(schema)]
    return sorted({name for schema_part in found for name in schema_part.get("properties", ())})
