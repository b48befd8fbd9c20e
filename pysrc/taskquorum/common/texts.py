"""Turns the content of a user's file into text, and names a position in it for error messages."""

from __future__ import annotations

import codecs
from typing import Final, Literal

import webencodings

_START_CHARACTERS: Final = 100
"""A null character among the first this many marks a file as binary, or as an encoding that would be misread."""
_LABELS: Final = {
    "ascii": "utf-8",  # The Encoding Standard reads ASCII as windows-1252, which would garble UTF-8 with that label.
    "utf-8-sig": "utf-8",
    "utf-16-le": "utf-16le",
    "utf-16-be": "utf-16be",
    "cp932": "shift_jis",
    "cp949": "euc-kr",
    "euc_jp": "euc-jp",
    "euc_kr": "euc-kr",
}
"""The Encoding Standard's labels for the Python codecs whose own names do not fit."""

type Errors = Literal["strict", "replace"]


def decoded(raw: bytes, charset: str = "utf-8", errors: Errors = "strict") -> str:
    """Returns the text of a file. A byte order mark, which Windows programs often write, overrides `charset`.

    With `errors="replace"`, invalid bytes become replacement characters.

    Raises:
        ValueError: The content is not text in that encoding, or the encoding is unknown.
    """
    try:
        text: str = webencodings.decode(raw, _label_of(charset), errors)[0]
    except LookupError:
        raise ValueError(f"the encoding {charset!r:.50} is unknown: save the file as UTF-8") from None
    except UnicodeDecodeError as error:
        problem = f"the byte 0x{error.object[error.start]:02X} is not {error.encoding.upper()}"
        raise ValueError(f"{place(error.object, error.start)}: {problem}: save the file as UTF-8") from None
    if "\0" in text[:_START_CHARACTERS]:
        raise ValueError("the text has null characters: save the file as UTF-8")
    return text


def _label_of(charset: str) -> str:
    """Translates Python's names of encodings, such as `latin-1`, into labels of the Encoding Standard."""
    try:
        codec = codecs.lookup(charset).name
    except LookupError:
        return charset
    return _LABELS.get(codec, charset if webencodings.lookup(charset) else codec)


def place(text: bytes, offset: int) -> str:
    """Formats an offset as `line 3, column 5`, counting characters from 1. A single-line text gets only the column."""
    number = text.count(b"\n", 0, offset) + 1
    start = text.rfind(b"\n", 0, offset) + 1
    line = f"line {number}, " if b"\n" in text.strip() else ""
    return f"{line}column {len(text[start:offset].decode(errors='replace')) + 1}"
