"""Reads the result of a program that `taskquorum exec` has run, from its result file or from its standard output."""

from __future__ import annotations

import codecs
import contextlib
import json
import math
import re
from pathlib import Path
from typing import Any, Final

import orjson

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX

_LONG_NUMBER: Final = re.compile(rb"[0-9]{19}")
_OPENING: Final = re.compile(rb"^\[[ \r]*$", re.MULTILINE)
_CLOSING: Final = re.compile(rb"\s*[]}][]}),;\s]*")
_HASH: Final = re.compile(rb"[0-9]+e[0-9]+")


class OutputTail:
    """The last `bytes_max` bytes that a program has written to one of its streams."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.kept = bytearray()
        self.is_cut = False

    def add(self, chunk: bytes) -> None:
        self.kept += chunk
        if len(self.kept) > self._bytes_max:
            del self.kept[: len(self.kept) - self._bytes_max]
            self.is_cut = True


def result_in_file(path: Path) -> Any:
    """Returns the JSON value in the result file, or None if the file is empty. Raises TaskFailed for other content."""
    if not path.is_file():
        raise _not_json("it is not a regular file")
    with path.open("rb") as file:
        raw = file.read(OFFLOADED_BYTES_MAX + 1)
    if len(raw) > OFFLOADED_BYTES_MAX:
        raise _too_large()
    try:
        return json.loads(raw)
    except json.JSONDecodeError as error:
        if error.doc.strip():
            raise _not_json(str(error)) from None
        return None
    except UnicodeDecodeError as error:
        raise _not_json(f"{error}. Write it as UTF-8") from None
    except RecursionError:
        raise _not_json("it is nested too deeply") from None
    except ValueError as error:
        raise _not_json(str(error)) from None


def result_in_output(tail: OutputTail) -> Any:
    """Returns the JSON value with which the output ends, or else its last line as a string, or None if there is no output.

    Raises TaskFailed if that value or line is too large.
    """
    text = bytes(tail.kept).removeprefix(codecs.BOM_UTF8).rstrip()
    if not text:
        return None
    line = max(text.rfind(b"\n"), text.rfind(b"\r")) + 1
    # JSON that spans several lines starts with an unindented bracket.
    block = max(text.rfind(b"\n{"), text.rfind(b"\n[")) + 1 if text.endswith((b"}", b"]")) else line
    # The rows of a hand-written array may be unindented too, but then its bracket is alone on its line.
    opening = [0, *(found.start() for found in _OPENING.finditer(text))][-1] if text.endswith(b"]") else line
    for start in dict.fromkeys((line, block, opening, 0)):
        if start or not tail.is_cut:
            with contextlib.suppress(ValueError):
                value = _parse(text[start:])
                # A commit hash such as 1234e567 is also a number, but not one that JSON can hold.
                return text[start:].decode() if _HASH.fullmatch(text, start) and value == math.inf else value
    if tail.is_cut and (not line or (not block and text[line:] in (b"}", b"]"))):
        raise _too_large()
    if _CLOSING.fullmatch(text, line):
        reason = "the program's output ends with a closing bracket, but not with a JSON value"
        raise TaskFailed("result_not_json", f"{reason}. Print JSON, or write it to $TASKQUORUM_RESULT.", retryable=False)
    return text[line:].decode(errors="replace")


def _parse(text: bytes) -> Any:
    """Parses JSON. Very large integers and NaN are kept, so that they are handled as in the result of a Python function."""
    with contextlib.suppress(orjson.JSONDecodeError):
        value = orjson.loads(text)
        if not _LONG_NUMBER.search(text):
            return value
    try:
        return json.loads(text.decode())
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _not_json(reason: str) -> TaskFailed:
    return TaskFailed("result_not_json", f"the file $TASKQUORUM_RESULT must contain one JSON value: {reason}", retryable=False)


def _too_large() -> TaskFailed:
    return TaskFailed(
        "result_too_large",
        f"the program's result is larger than {OFFLOADED_BYTES_MAX >> 20} MiB. Store it elsewhere and return its location.",
        retryable=False,
    )
