"""JSON files that commands read, as people, editors, shells and spreadsheets save them.

What always holds: a file with a byte order mark, in UTF-16 or with other line ends means the same as a clean one, and what cannot
be read is refused with the file, the line and what stands there.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import orjson

from taskquorum.cli.output import say
from taskquorum.common.json_errors import explain, utf8

FILE_BYTES_MAX: Final = 256 << 20
_LONG: Final = re.compile(rb"[0-9]{19}")


def read_text(file: str | Path) -> bytes:
    """A file's text, or that of standard input for `-`, in UTF-8. Raises ValueError or OSError that names the file."""
    if str(file) == "-":
        if sys.stdin.isatty():
            say("reading from the terminal, until Ctrl-D")
        raw, name = sys.stdin.buffer.read(FILE_BYTES_MAX + 1), "standard input"
    else:
        with Path(file).open("rb") as opened:
            raw, name = opened.read(FILE_BYTES_MAX + 1), str(file)
    if len(raw) > FILE_BYTES_MAX:
        raise ValueError(f"{name} has more than {FILE_BYTES_MAX >> 20} MiB")
    try:
        return utf8(raw)
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from error


def read_json(file: str | Path) -> Any:
    """The value in a file, or in standard input for `-`. Raises ValueError or OSError that names the file."""
    text, name = read_text(file), "standard input" if str(file) == "-" else str(file)
    try:
        return _parse(text)
    except orjson.JSONDecodeError as error:
        stopped = len(text.decode()[: error.pos].encode())
        raise ValueError(f"{name} is no JSON: {error.msg}: {explain(text, stopped)}") from error
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from error


def read_value(text: str) -> Any:
    """What an argument means: JSON, and anything else the text itself. Raises ValueError for an integer that readers round."""
    try:
        return _parse(text.encode())
    except orjson.JSONDecodeError:
        return text


def read_argument(text: str) -> Any:
    """As `read_value`, and for `@FILE` the value in that file. Raises ValueError or OSError."""
    if text.startswith("@"):
        try:
            return read_json(text[1:])
        except FileNotFoundError as error:
            hint = f"a text that begins with @ stands in quotes, as in '\"{text[:20]}\"'"
            raise ValueError(f"there is no file {text[1:]!r}: {hint}") from error
    return read_value(text)


def read_amounts(arguments: Sequence[str]) -> dict[str, int]:
    """Amounts by unit from `tokens=5000`. Raises ValueError."""
    amounts: dict[str, int] = {}
    for argument in arguments:
        unit, _, digits = argument.partition("=")
        if not (unit and digits.isascii() and digits.isdigit()):
            raise ValueError(f"{argument!r} is not UNIT=N with a whole number, as tokens=5000")
        if unit in amounts:
            raise ValueError(f"the unit {unit!r} stands twice")
        amounts[unit] = read_value(digits.lstrip("0") or "0")
    return amounts


def _parse(text: bytes) -> Any:
    value = orjson.loads(text)
    if _LONG.search(text):  # It reads integers of more than 64 bits as the nearest double.
        json.loads(text, parse_int=_check_integer)
    return value


def _check_integer(digits: str) -> None:
    if len(digits) > 20 or not -(1 << 63) <= int(digits) < 1 << 64:
        raise ValueError(f"{digits[:40]} has more than 64 bits, so that readers would round it: write it as a text, in quotes")
