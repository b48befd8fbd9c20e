"""What JSON allows and PostgreSQL's JSONB does not hold: numbers out of NUMERIC's range, and the character NUL.

All other JSON that the API accepts fits: it refuses half a surrogate pair, which JSONB cannot hold either, and what nests deeper
than 64 levels.
"""

from __future__ import annotations

import re
from typing import Final

INTEGER_DIGITS_MAX: Final = 131_072
FRACTION_DIGITS_MAX: Final = 16_383
"""Of PostgreSQL's NUMERIC, which JSONB stores numbers as ("value overflows numeric format" beyond)."""

_NUL: Final = re.compile(r"(\\[^u]|\\u(?!0000))|\\u0000")
_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*"|-?([0-9]+)(?:\.([0-9]+))?(?:[eE]([+-]?[0-9]+))?')


def fits_numeric(integer: str, fraction: str, exponent: int) -> bool:
    """Whether NUMERIC has room for a number's digits before and after the point."""
    return len(integer) + exponent <= INTEGER_DIGITS_MAX and len(fraction) - exponent <= FRACTION_DIGITS_MAX


def quote_unstorable(text: str) -> str:
    """The JSON text with every number that is not held as a string of the same digits, and U+FFFD for every NUL."""

    def token(found: re.Match[str]) -> str:
        integer, fraction, exponent = found.groups()
        if integer is None and "\\u0000" in found[0]:
            return _NUL.sub(lambda escape: escape[1] or "\\ufffd", found[0])
        # An exponent of so many digits is out of all bounds, and takes Python long to read.
        if integer is None or (len(exponent or "") < 9 and fits_numeric(integer, fraction or "", int(exponent or 0))):
            return found[0]
        return f'"{found[0]}"'

    return _TOKEN.sub(token, text)
