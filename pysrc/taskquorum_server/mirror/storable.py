"""Replaces values that PostgreSQL cannot store: NUL characters, unpaired surrogates and numbers beyond the range of NUMERIC."""

from __future__ import annotations

import re
from typing import Final

INTEGER_DIGITS_MAX: Final = 131_072
FRACTION_DIGITS_MAX: Final = 16_383
"""Limit of PostgreSQL's NUMERIC type, which JSONB uses. Larger numbers fail with "value overflows numeric format"."""

_CHARACTER: Final = re.compile(r"[\0\ud800-\udfff]")
_KEPT_ESCAPE: Final = r"(\\[^u]|\\u[dD][89abAB]..\\u[dD][c-fC-F]..)"
"""Matches JSON escapes that must be left unchanged: complete surrogate pairs, and non-Unicode escapes such as an escaped
backslash, whose second character could be mistaken for the start of a new escape.
"""
_HALF_PAIR: Final = re.compile(rf"{_KEPT_ESCAPE}|\\u[dD][89a-fA-F]..")
_HALF_PAIR_OR_NUL: Final = re.compile(rf"{_HALF_PAIR.pattern}|\\u0000")
_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*"|-?([0-9]+)(?:\.([0-9]+))?(?:[eE]([+-]?[0-9]+))?')


def fits_numeric(integer: str, fraction: str, exponent: int) -> bool:
    """Returns whether a number's digits before and after the decimal point fit in NUMERIC."""
    return len(integer) + exponent <= INTEGER_DIGITS_MAX and len(fraction) - exponent <= FRACTION_DIGITS_MAX


def storable_text(text: str) -> str:
    """Replaces each NUL and each unpaired surrogate with U+FFFD."""
    return _CHARACTER.sub("\ufffd", text)


def without_half_pairs(text: str) -> str:
    """Replaces each escaped unpaired surrogate in JSON text with U+FFFD."""
    return _HALF_PAIR.sub(_replaced, text)


def _replaced(escape: re.Match[str]) -> str:
    return escape[1] or "\\ufffd"


def storable_json(text: str) -> str:
    """Like `storable_text` for JSON text. A number that does not fit becomes a string of the same digits."""

    def token(found: re.Match[str]) -> str:
        integer, fraction, exponent = found.groups()
        if integer is None:
            return _HALF_PAIR_OR_NUL.sub(_replaced, found[0])
        # An exponent with nine or more digits is out of range anyway, and a very long one is slow to parse.
        if len(exponent or "") < 9 and fits_numeric(integer, fraction or "", int(exponent or 0)):
            return found[0]
        return f'"{found[0]}"'

    return _TOKEN.sub(token, text)
