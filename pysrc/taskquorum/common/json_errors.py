"""Explains JSON syntax errors, with the position, the offending text and a hint.

A parser reports only where it stopped. The hints cover the usual causes, which are syntax from other languages and characters
added by editors and spreadsheets. Both the server and the command line use this module.
"""

from __future__ import annotations

import re
from typing import Final

BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_SHOWN_MAX: Final = 20

_OFTEN: Final = tuple(
    (re.compile(pattern), hint)
    for pattern, hint in (
        (rb"-?(NaN|Infinity)\b", "JSON does not allow NaN or Infinity. Use null or a string"),
        (rb"(True|False|None|undefined)\b", "write true, false or null in lowercase"),
        (rb"'|\xe2\x80[\x98-\x9f]", 'names and strings need straight double quotes, "like this"'),
        (rb"//|/\*|#", "JSON does not allow comments. Remove the comment"),
        (rb"```", "remove the Markdown code fence around the JSON"),
        (rb"[\x00-\x1f]", r"a string cannot contain line breaks or control characters. Escape them as \n, \t or \u001f"),
        (rb"[\]}]", "remove the trailing comma before it, or add the missing value"),
        (rb"[A-Za-z_]\w*\s*:", 'names need double quotes, as in "name": …'),
        (rb"\+|0[0-9]|\.[0-9]", "write numbers like 7, -0.5 or 1e3, without a plus sign or leading zeros"),
    )
)


def place(text: bytes, offset: int) -> str:
    """Formats an offset as `line 3, column 5`, counting characters from 1. A single-line text gets only the column."""
    number = text.count(b"\n", 0, offset) + 1
    start = text.rfind(b"\n", 0, offset) + 1
    line = f"line {number}, " if b"\n" in text.strip() else ""
    return f"{line}column {len(text[start:offset].decode(errors='replace')) + 1}"


def explain(text: bytes, offset: int) -> str:
    """Describes the position at which a parser stopped, the text there, and the likely cause."""
    left = text[offset : offset + 4 * _SHOWN_MAX]
    if not left.strip():
        return f"{place(text, len(text.rstrip()))}: the JSON is incomplete. Check for a missing closing bracket or quote"
    shown = re.split(r"(?<=.)\n", left.decode(errors="replace")[:_SHOWN_MAX], maxsplit=1)[0]
    hint = next((hint for pattern, hint in _OFTEN if pattern.match(left)), "")
    return f"{place(text, offset)}, at {shown!r}" + (f": {hint}" if hint else "")


def utf8(raw: bytes) -> bytes:
    """Converts a file's content to UTF-8 without a byte order mark. Windows editors and shells often write one, or UTF-16.

    Raises:
        ValueError: The content is not valid Unicode text.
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
            raise ValueError(
                f"the file starts like {encoding.upper()}, but is not valid {encoding.upper()} ({error.reason}). Save it as UTF-8"
            ) from None
        byte = raw[error.start]
        where = place(raw, error.start)
        raise ValueError(f"{where}: the byte 0x{byte:02X} is not UTF-8: save the file as UTF-8") from None
    return raw.removeprefix(BYTE_ORDER_MARK)


_MARKS: Final = (
    (b"\xff\xfe\x00\x00", "utf-32"),
    (b"\x00\x00\xfe\xff", "utf-32"),
    (b"\xff\xfe", "utf-16"),
    (b"\xfe\xff", "utf-16"),
)
