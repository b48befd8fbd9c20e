"""Preserves NaN and infinities in step results and checkpoints, which only the task itself reads back.

Nearly every value is stored as ordinary JSON. JSON cannot represent NaN or infinities, so a value that contains one is wrapped:

    {"$taskquorum.floats": "$float:", "value": {"price": "$float:inf"}}

The first field holds a prefix that occurs nowhere else in the value, and each string with that prefix represents a number. A
value that already looks like this wrapper is wrapped too, so user data is never mistaken for it.
"""

from __future__ import annotations

import math
import os
from hashlib import blake2b
from typing import Any, Final

from taskquorum.common.json_values import TooLargeError, decode, encode

_WRAPPER: Final = "$taskquorum.floats"
_WRAPPER_BYTES: Final = f'"{_WRAPPER}"'.encode()
_PREFIX: Final = b"$float:"
_PLACEHOLDER: Final = f"$placeholder-{os.urandom(8).hex()}:"
"""A temporary marker for the numbers, used until the whole JSON is known and a unique prefix can be chosen."""
_PLACEHOLDER_BYTES: Final = _PLACEHOLDER.encode()
_NUMBERS: Final = {"nan": math.nan, "inf": math.inf, "-inf": -math.inf}


def encode_wrapped(value: Any, what: str, bytes_max: int | None = None, with_hidden: bool = False) -> bytes:
    """Returns the JSON to store. `what` and `with_hidden` are those of `encode`.

    Raises:
        NotJsonError: The value contains something that JSON cannot hold.
        TooLargeError: The JSON has more than `bytes_max` bytes.
    """
    raw = encode(value, what, _placeholder, with_hidden)
    if _PLACEHOLDER_BYTES in raw or (raw[:1] == b"{" and _WRAPPER_BYTES in raw and _is_wrapper(decode(raw))):
        raw = _wrapped(raw, what)
    if bytes_max is not None and len(raw) > bytes_max:
        raise TooLargeError(what, len(raw), bytes_max)
    return raw


def unwrapped(stored: Any) -> Any:
    """Returns the original value, given the decoded JSON of `encode_wrapped`."""
    return _with_numbers(stored["value"], stored[_WRAPPER]) if _is_wrapper(stored) else stored


def round_trip(value: Any, what: str) -> Any:
    """Returns the value as decoded JSON that still has its NaNs and infinities. Raises NotJsonError."""
    raw = encode(value, what, _placeholder)
    return _with_numbers(decode(raw), _PLACEHOLDER) if _PLACEHOLDER_BYTES in raw else decode(raw)


def _placeholder(number: float, place: str) -> str:
    return f"{_PLACEHOLDER}{number}"


def _is_wrapper(value: Any) -> bool:
    return type(value) is dict and len(value) == 2 and type(value.get(_WRAPPER)) is str and "value" in value


def _wrapped(raw: bytes, what: str) -> bytes:
    prefix = _PREFIX
    if prefix in raw:
        prefix = b"$float-%b:" % blake2b(raw.replace(_PLACEHOLDER_BYTES, b""), digest_size=8).hexdigest().encode()
    # Encode the value again to check that it is still within the nesting limit now that the wrapper adds a level.
    return encode({_WRAPPER: prefix.decode(), "value": decode(raw.replace(_PLACEHOLDER_BYTES, prefix))}, what)


def _with_numbers(value: Any, prefix: str) -> Any:
    numbers = {prefix + name: number for name, number in _NUMBERS.items()}

    def restored(part: Any) -> Any:
        if type(part) is str:
            return numbers.get(part, part)
        if type(part) is list:
            return [restored(item) for item in part]
        if type(part) is dict:
            return {name: restored(item) for name, item in part.items()}
        return part

    return restored(value)
