"""What is wrong with JSON text, for people: the line, what stands there, and how JSON has it.

Parsers say where they stopped; what usually stands there comes from other languages, from editors and from spreadsheets. Pure,
and used by servers and by the command line alike.
"""

from __future__ import annotations

import re
from typing import Final

BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_SHOWN_MAX: Final = 20

_OFTEN: Final = tuple(
    (re.compile(pattern), hint)
    for pattern, hint in (
        (rb"-?(NaN|Infinity)\b", "JSON has no such number: use null or a text"),
        (rb"(True|False|None|undefined)\b", "JSON has true, false and null"),
        (rb"'|\xe2\x80[\x98-\x9f]", 'names and texts stand in straight double quotes: "like this"'),
        (rb"//|/\*|#", "JSON has no comments"),
        (rb"```", "the lines around a block of Markdown are no part of it"),
        (rb"[\x00-\x1f]", r"a text has no line breaks or control characters in it: they are written \n, \t or \u001f"),
        (rb"[\]}]", "is there a comma too many before it, or a value too few?"),
        (rb"[A-Za-z_]\w*\s*:", 'names stand in double quotes: "name": …'),
        (rb"\+|0[0-9]|\.[0-9]", "numbers are written like 7, -0.5 or 1e3"),
    )
)


def place(text: bytes, offset: int) -> str:
    """`line 3, column 5`, from 1 and in characters; the column alone in a text of one line."""
    lines = text[:offset].split(b"\n")
    line = f"line {len(lines)}, " if b"\n" in text.strip() else ""
    return f"{line}column {len(lines[-1].decode(errors='replace')) + 1}"


def explain(text: bytes, offset: int) -> str:
    """Where a parser stopped, and why: `line 2, column 15, at 'NaN}': JSON has no such number…`."""
    left = text[offset : offset + 4 * _SHOWN_MAX]
    if not left.strip():
        return f"{place(text, len(text.rstrip()))}: the text ends before the value does"
    shown = re.split(r"(?<=.)\n", left.decode(errors="replace")[:_SHOWN_MAX], maxsplit=1)[0]
    hint = next((hint for pattern, hint in _OFTEN if pattern.match(left)), "")
    return f"{place(text, offset)}, at {shown!r}" + (f": {hint}" if hint else "")


def utf8(raw: bytes) -> bytes:
    """The text of a file in UTF-8, without a byte order mark: editors and shells on Windows write that, or UTF-16.

    Raises ValueError, with the line, for what is neither.
    """
    encoding = next((name for mark, name in _MARKS if raw.startswith(mark)), "")
    if not encoding and len(raw) > 1 and 0 in raw[:2]:
        encoding = "utf-16-be" if raw[0] == 0 else "utf-16-le"
    try:
        if encoding:
            return raw.decode(encoding).removeprefix("\ufeff").encode()
        raw.decode()
    except UnicodeDecodeError as error:
        if encoding:
            raise ValueError(f"it begins as {encoding.upper()} and does not go on so ({error.reason})") from None
        byte, where = raw[error.start], place(raw, error.start)
        raise ValueError(f"{where}: the byte 0x{byte:02X} is not UTF-8: save the file as UTF-8") from None
    return raw.removeprefix(BYTE_ORDER_MARK)


_MARKS: Final = (
    (b"\xff\xfe\x00\x00", "utf-32"),
    (b"\x00\x00\xfe\xff", "utf-32"),
    (b"\xff\xfe", "utf-16"),
    (b"\xfe\xff", "utf-16"),
)
