"""Reads the JSON files and arguments of commands.

Byte order marks and Windows line endings are accepted. An error names the file and the line.
"""

from __future__ import annotations

import errno
import json
import re
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import orjson

from taskquorum.cli.output import say
from taskquorum.common.money import MONEY, split_money
from taskquorum.common.texts import decoded

FILE_BYTES_MAX: Final = 256 << 20
_LOOKS_LIKE_JSON: Final = re.compile(r'\s*([{\["]|(true|false|null|-?[0-9.]+)$)')
_LONG: Final = re.compile(rb"[0-9]{19}")


def read_text(file: str | Path) -> bytes:
    """Returns the content of a file, or of standard input for `-`, as UTF-8. Raises ValueError or OSError."""
    if str(file) == "-":
        if sys.stdin.isatty():
            say("reading JSON from the terminal; press Ctrl-D to finish")
        raw = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
        name = "standard input"
    else:
        raw = _read_file(str(file))
        name = str(file)
    if len(raw) > FILE_BYTES_MAX:
        raise ValueError(f"{name} is larger than {FILE_BYTES_MAX >> 20} MiB. Split it into smaller files")
    try:
        return decoded(raw).encode()
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from error


def _read_file(name: str) -> bytes:
    try:
        with Path(name).open("rb") as opened:
            return opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        # Windows raises EINVAL for a name that contains quotes, such as JSON passed in place of a path.
        if error.errno not in (errno.ENOENT, errno.ENAMETOOLONG, errno.EINVAL):
            raise
        example = name if len(name) <= 80 and _LOOKS_LIKE_JSON.match(name) else "JSON"
        raise type(error)(
            f"there is no file {name[:80]!r}. Pass the path of a JSON file, or pass - and pipe the JSON in: "
            f"echo {shlex.quote(example)} | taskquorum ... -"
        ) from error


def read_json(file: str | Path) -> Any:
    """Parses the JSON in a file, or in standard input for `-`. Raises ValueError or OSError."""
    text = read_text(file)
    name = "standard input" if str(file) == "-" else str(file)
    try:
        return _parse(text)
    except orjson.JSONDecodeError as error:
        raise ValueError(f"{name} is not valid JSON: {error}") from error
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from error


def read_value(text: str) -> Any:
    """Parses an argument as JSON, or returns it as a string if it is not JSON.

    Raises:
        ValueError: The argument is not UTF-8, or it looks like JSON but contains a value that the cluster cannot store exactly.
    """
    # Under an ASCII locale, Python represents the non-ASCII bytes of an argument as surrogates.
    raw = text.encode(errors="surrogateescape")
    try:
        text = raw.decode()
    except UnicodeDecodeError as error:
        raise ValueError(
            f"the value has the byte 0x{raw[error.start]:02X}, which is not UTF-8. Set the terminal's encoding to UTF-8"
        ) from None
    try:
        return _parse(raw)
    except orjson.JSONDecodeError as error:
        if _is_lenient_json(text):
            raise ValueError(f"the value is not valid JSON: {error}") from error
        return text


def read_argument(text: str) -> Any:
    """Like `read_value`, but `@FILE` reads the value from a JSON file. Raises ValueError or OSError."""
    if text.startswith("@"):
        try:
            return read_json(text[1:])
        except FileNotFoundError as error:
            hint = f"To pass a string that starts with @, put it in JSON quotes, as in '\"{text[:20]}\"'"
            raise ValueError(f"there is no file {text[1:]!r}. Check the path. {hint}") from error
    return read_value(text)


def read_amounts(arguments: Sequence[str]) -> dict[str, int | str]:
    """Parses arguments such as `tokens=5000` or `money=0.50USD` into amounts by unit. Raises ValueError."""
    amounts: dict[str, int | str] = {}
    for argument in arguments:
        unit, _, digits = argument.partition("=")
        if unit != MONEY and not (unit and digits.isascii() and digits.isdigit()):
            raise ValueError(f"{argument!r} is not UNIT=N. Write a unit and a whole number, such as tokens=5000")
        if unit in amounts:
            raise ValueError(f"the unit {unit!r} is given twice. Pass each unit once")
        amounts[unit] = _read_amount(digits)
    return amounts


def read_max_cost(arguments: Sequence[str]) -> dict[str, int | str]:
    """Parses the values of `--max-cost`, in which an amount without a unit is money. Raises ValueError."""
    return read_amounts([argument if "=" in argument else f"{MONEY}={argument}" for argument in arguments])


def _read_amount(text: str) -> int | str:
    if text.isascii() and text.isdigit():
        amount: int = read_value(text.lstrip("0") or "0")
        return amount
    split_money(text)  # Only the server knows the cluster's currency, so the text is checked here but sent unchanged.
    return text


def _is_lenient_json(text: str) -> bool:
    """Returns whether Python's lenient `json` parses the text as an array or object, for example one that contains NaN."""
    try:
        return isinstance(json.loads(text), dict | list)
    except ValueError, RecursionError:
        return False


def _parse(text: bytes) -> Any:
    value = orjson.loads(text)
    if _LONG.search(text):  # orjson silently rounds integers larger than 64 bits to a float.
        json.loads(text, parse_int=_check_integer)
    return value


def _check_integer(digits: str) -> None:
    if len(digits) > 20 or not -(1 << 63) <= int(digits) < 1 << 64:
        raise ValueError(
            f"the integer {digits[:40]} has more than 64 bits and would be rounded. Put it in quotes to send it as a string"
        )
