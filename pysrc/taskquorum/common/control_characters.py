"""Escapes the characters with which a user's text could control a terminal, reorder a line or start a new one.

Backslashes are not escaped, so escaping twice changes nothing and embedded JSON stays valid.
`rust/runtime/src/telemetry/log_lines.rs` escapes the same characters.
"""

from __future__ import annotations

import re
from typing import Final

_BEYOND_C0: Final = r"\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
"""DEL, the C1 controls, the bidirectional controls, the line and paragraph separators, and halves of surrogate pairs."""
_IN_LINE: Final = re.compile(rf"[\x00-\x1f{_BEYOND_C0}]")
_IN_TEXT: Final = re.compile(rf"[\x00-\x08\x0b-\x1f{_BEYOND_C0}]")
_IN_JSON: Final = re.compile(f"[{_BEYOND_C0}]")
_SHORT: Final = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}

CONTINUATION: Final = "\n  | "
"""The prefix of each continuation line of a message, which keeps the line from being mistaken for a new message."""


def one_line(text: str) -> str:
    """Returns the text with all control characters escaped, including line breaks and tabs."""
    return _IN_LINE.sub(_escape, text)


def one_cell(text: str) -> str:
    """Like `one_line`, but uses JSON's escapes, so that JSON in a cell of a piped table stays valid."""
    return _IN_LINE.sub(_escape_as_json, text)


def visible(text: str) -> str:
    """Returns the text with its control characters escaped, except for line breaks and tabs."""
    return _IN_TEXT.sub(_escape, text)


def continued(text: str) -> str:
    """Like `visible`, and marks each line after the first as a continuation."""
    return visible(text).replace("\n", CONTINUATION)


def visible_json(text: str) -> str:
    """Escapes the remaining control characters in JSON text. JSON encoders escape only those below U+0020."""
    return _IN_JSON.sub(_escape_as_json, text)


def _escape_as_json(found: re.Match[str]) -> str:
    return _SHORT.get(found[0]) or f"\\u{ord(found[0]):04x}"


def _escape(found: re.Match[str]) -> str:
    return _escape_as_json(found) if found[0] in _SHORT or found[0] > "\xff" else f"\\x{ord(found[0]):02x}"
