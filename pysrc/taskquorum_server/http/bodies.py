"""Validates and decodes the JSON bodies of requests.

An accepted value must read back the same in every language. Numbers that clients would round or could not represent are therefore
rejected, as are unpaired surrogates and JSON that nests too deeply. If a field is duplicated, the last value wins, as in Python
and JavaScript. User data is not interpreted further: it is stored and returned exactly as it was sent.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final, cast

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.protocol import JSON_DEPTH_MAX
from taskquorum.common.texts import place
from taskquorum.errors import InvalidError, MalformedError, ProblemError
from taskquorum_server._http import json_path, scan_json
from taskquorum_server.http import json_pieces, money_fields, problems
from taskquorum_server.http.money_fields import CurrencySource
from taskquorum_server.process.turns import paced, pause

REPAIRS_MAX: Final = 16
"""Maximum number of distinct fields in one body that `_decode_repaired` corrects."""
_STEPS_SHOWN_MAX: Final = 8
_NUL: Final = b"\\u0000"
_PROSE: Final = frozenset({"message", "text", "prompt", "refuse", "reason", "description"})
"""Fields that hold free text, in which any character is allowed. All other strings are names and must not contain NUL."""
_NUMBER: Final = re.compile(rb"[-+.0-9eE]+")
_ZERO: Final = re.compile(rb"-?0(\.0+)?([eE][-+]?[0-9]+)?")
_INTEGER_TEXT_MAX: Final = 100
_raw: Final = msgspec.json.Decoder(Raw)


def strip_bom(body: bytes) -> bytes:
    """Removes the byte order mark that some editors put at the start of a file."""
    return body.removeprefix(codecs.BOM_UTF8)


def check_text(text: bytes, base: str = "") -> None:
    """Rejects JSON text that would not read back unchanged. `base` is the text's JSON pointer in the request body.

    Raises InvalidError for an out-of-range number and MalformedError for anything else, with the value's pointer in `field`.
    """
    found = scan_json(text, JSON_DEPTH_MAX)
    if found is not None:
        pause()
        raise _refusal(text, base, *found)


def _refusal(text: bytes, base: str, what: int, offset: int) -> ProblemError:
    field = (base + _pointer(text, offset)) or None
    match what:
        case 1:
            return MalformedError(
                f"the JSON is nested more than {JSON_DEPTH_MAX} levels deep. Flatten it, or send the nested part as a string",
                code="too_deep",
                field=field,
            )
        case 2:
            number = _NUMBER.match(text, offset - (text[offset - 1 : offset] == b"-"))
            shown = number[0].decode() if number else ""
            shown = shown if len(shown) <= 40 else f"{shown[:37]}… ({len(shown)} digits)"
            detail = (
                f"the number {shown} does not fit into 64 bits, so clients could not read it back unchanged. Send it as a string"
            )
            return InvalidError(detail, code="number_out_of_range", field=field)
        case 3:
            return MalformedError(
                "the JSON contains half of a surrogate pair (\\uD800 to \\uDFFF). Remove it, or add the missing half",
                code="malformed_json",
                field=field,
            )
        case _:
            detail = f"the body is not UTF-8: {place(text, offset)} has the byte 0x{text[offset]:02X}. Encode the body as UTF-8"
            return MalformedError(detail, code="malformed_json", field=field)


def _pointer(text: bytes, offset: int) -> str:
    """Returns the JSON pointer of the value at a byte offset, cut to _STEPS_SHOWN_MAX segments."""
    steps = []
    for step in json_path(text, offset)[:_STEPS_SHOWN_MAX]:
        try:
            name = str(step) if isinstance(step, int) else msgspec.json.decode(step, type=str)
        except msgspec.DecodeError, UnicodeDecodeError:
            break  # The error is in the field name itself.
        steps.append("/" + problems.step(name[:200]))
    return "".join(steps)


def decode[T](decoder: msgspec.json.Decoder[T], text: bytes, base: str = "", currency: CurrencySource = None) -> T:
    """Decodes JSON text that has passed `check_text`. `base` is the text's JSON pointer in the request body.

    Amounts of money must be in the currency that `currency` returns. Raises ProblemError 400 or 422 with the field and the
    reason.
    """
    if not json_pieces.has_many_values(text):
        return _decode_at_once(decoder, text, base, currency)
    pause()
    well_formed = bytes(_decode_at_once(_raw, text, base))
    return cast(T, json_pieces.decode(decoder.type, well_formed, base, partial(_decode_at_once, currency=currency)))


def _decode_at_once[T](decoder: msgspec.json.Decoder[T], text: bytes, base: str, currency: CurrencySource = None) -> T:
    try:
        try:
            value = decoder.decode(text)
        except msgspec.ValidationError as error:
            value = _decode_repaired(decoder, text, base, error, currency)
    except msgspec.DecodeError as error:
        pause()
        raise problems.from_decode(error, base, text) from error
    except RecursionError as error:
        raise MalformedError(
            "the JSON is nested too deeply. Flatten it, or send the nested part as a string", code="too_deep", field=base or None
        ) from error
    if _NUL in text and not (isinstance(value, str) and base.rpartition("/")[2] in _PROSE):
        _check_names(value, base)
    return value


def _check_names(value: Any, at: str) -> None:
    """Raises MalformedError if a name contains a NUL character, which would end the name early in storage keys."""
    if isinstance(value, str):
        if "\0" in value:
            raise MalformedError("a name must not contain the NUL character (\\u0000). Remove it", code="nul_character", field=at)
    elif isinstance(value, Struct):
        for name, written in zip(value.__struct_fields__, value.__struct_encode_fields__, strict=True):
            if name not in _PROSE:
                _check_names(getattr(value, name), f"{at}/{written}")
    elif isinstance(value, dict):
        for name, item in paced(value.items()):
            _check_names(name, at)
            _check_names(item, f"{at}/{problems.step(str(name)[:255])}")
    elif isinstance(value, list):
        for position, item in enumerate(paced(value)):
            _check_names(item, f"{at}/{position}")


# ---- accepting the output of other languages' serializers ----


def _decode_repaired[T](
    decoder: msgspec.json.Decoder[T], text: bytes, base: str, first: msgspec.ValidationError, currency: CurrencySource
) -> T:
    """Decodes a body that failed validation, after correcting two habits of some serializers: `5.0` for 5, and null for an
    omitted field.

    Amounts of money with a currency are converted to integers here too, so that they add no cost to decoding other bodies. Each
    pass corrects one field in all items of a list, so a long list needs no more passes than a short one.
    """
    error = first
    for _ in paced(range(REPAIRS_MAX)):
        message, steps = problems.located(error)
        repair = next((repair for pattern, repair in _REPAIRS if pattern.fullmatch(message)), None)
        changed: bytes | None = text.strip()
        if _MAY_BE_MONEY.fullmatch(message):
            changed = money_fields.rewrite(text.strip(), steps, base, currency)
        if repair is not None and changed is not None:
            changed = _apply_repair(changed, steps, repair)
        if changed is None or changed == text.strip():
            break
        text = changed
        try:
            return decoder.decode(text)
        except msgspec.ValidationError as next_error:
            if repair is _drop_null and "missing required" in str(next_error):
                break  # The field is required, so report the null itself as the error.
            error = next_error
    raise problems.from_validation(error, base, text, decoder.type) from error


def as_integer(text: bytes) -> bytes:
    """Rewrites a JSON number such as `5.0` or `5e3` as an integer if it is exactly one. Returns any other number unchanged."""
    if len(text) > _INTEGER_TEXT_MAX or not 0 < abs(number := float(text)) < 1 << 53:
        return b"0" if _ZERO.fullmatch(text) else text
    return b"%d" % number if Decimal(text.decode()) == int(number) else text


def _drop_null(text: bytes) -> None:
    return None


_Repair = Callable[[bytes], bytes | None]
"""Maps a field's JSON text to its corrected text, or to None to remove the field."""
_REPAIRS: Final[Sequence[tuple[re.Pattern[str], _Repair]]] = (
    (re.compile(r"Expected `[^`]*\bint\b[^`]*`, got `float`"), as_integer),
    (re.compile(r"Expected `.*`, got `null`"), _drop_null),
)
_MAY_BE_MONEY: Final = re.compile(r"Expected `[^`]*\bint\b[^`]*`, got `(str|float)`")
_decode_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_decode_array: Final = msgspec.json.Decoder(list[Raw]).decode


def _apply_repair(text: bytes, steps: Sequence[str], repair: _Repair) -> bytes | None:
    """Applies `repair` to the field at the path `steps`, in every list item and every map value (`...`) along that path.

    All other bytes stay unchanged. Returns None if the value itself should be removed.
    """
    if not steps:
        # Other items of the list may have a different kind of value at the same path.
        fits = text == b"null" if repair is _drop_null else _NUMBER.fullmatch(text)
        return repair(text) if fits else text
    if text.startswith(b"["):
        items = paced(_decode_array(text))
        return msgspec.json.encode([Raw(_apply_repair(bytes(item), steps[1:], repair) or bytes(item)) for item in items])
    if not text.startswith(b"{"):
        return text
    members = _decode_object(text)
    for name in paced(list(members)) if steps[0] == "..." else [name for name in steps[:1] if name in members]:
        changed = _apply_repair(bytes(members[name]), steps[1:], repair)
        if changed is None:
            del members[name]
        else:
            members[name] = Raw(changed)
    return msgspec.json.encode(members)
