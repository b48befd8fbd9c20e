"""Writes lines, JSON and errors to standard output and standard error, without depending on rich.

Commands print only through this module and `output.py`, which `tests/sdk/test_printed_text.py` checks. Control characters in a
user's text never reach a terminal or standard error, and a value in a piped row cannot start another row or column. Piped JSON
and piped `print_text` output are not altered.
"""

from __future__ import annotations

import contextlib
import io
import json
import logging
import sys
import traceback
from collections.abc import Sequence
from decimal import Decimal
from types import TracebackType
from typing import Any

import orjson

from taskquorum.common.blob import Blob, to_wire
from taskquorum.common.control_characters import continued, one_cell, one_line, visible, visible_json
from taskquorum.errors import ProblemError


def set_up_streams() -> None:
    """Makes redirected output UTF-8 in any locale. A terminal keeps its encoding, and unsupported characters are escaped."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and stream.isatty():
            stream.reconfigure(errors="backslashreplace")
        elif isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace", newline="\n")
    # Tracebacks and log records can contain users' text, so they are escaped too.
    sys.excepthook = _print_traceback
    if logging.lastResort is not None:
        logging.lastResort.setFormatter(_Remarks())
        if "--json" in sys.argv[1:] and not sys.stderr.isatty():
            # Scripts parse standard error as one JSON error, so "still trying" is shown only to people.
            logging.lastResort.addFilter(lambda record: not hasattr(record, "is_progress"))


def on_terminal() -> bool:
    return sys.stdout.isatty()


def output_to_stderr() -> contextlib.AbstractContextManager[object]:
    """Redirects standard output within a block, so that the prints of a user's code stay out of the command's own output."""
    return contextlib.redirect_stdout(sys.stderr)


def json_text(value: Any, indented: bool = False) -> str:
    try:
        return orjson.dumps(value, option=orjson.OPT_INDENT_2 * indented, default=_as_shown).decode()
    except TypeError:  # A value stored by an older release may contain a lone surrogate or a very large integer.
        return json.dumps(value, indent=2 if indented else None, default=_as_shown)


def print_json(value: Any, on_one_line: bool = False) -> None:
    """Prints one JSON document, indented on a terminal and on one line elsewhere."""
    if not on_terminal():
        _write(json_text(value) + "\n")
        return
    shown = visible_json(json_text(value, indented=not on_one_line))
    try:
        shown.encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:
        shown = json.dumps(json.loads(shown), indent=None if on_one_line else 2)
    _write(shown + "\n")


def print_text(text: str) -> None:
    """Prints a string that is the command's whole output, such as a key's value, without adding a newline."""
    _write(visible(text) if on_terminal() else text)


def print_entry(text: str) -> None:
    """Prints one log entry. On a terminal, its continuation lines are marked, so they cannot be mistaken for entries."""
    _write((continued(text) if on_terminal() else text) + "\n")


def print_line(*cells: str, separator: str = "\t", widths: Sequence[int] = ()) -> None:
    """Prints one row. The first cells are padded to `widths`, and a negative width aligns the cell to the right."""
    if on_terminal():
        shown = [one_line(cell) for cell in cells]
    else:
        shown = [one_cell(cell).replace(separator[0], f"\\u{ord(separator[0]):04x}") for cell in cells[:-1]]
        shown += map(one_cell, cells[-1:])
    for at, width in enumerate(widths[: len(shown)]):
        shown[at] = shown[at].ljust(width) if width > 0 else shown[at].rjust(-width)
    _write(separator.join(shown) + "\n")


def say(message: str) -> None:
    """Prints a one-line message for the user on standard error."""
    _write_error(one_line(message))


def print_failure(error: BaseException) -> None:
    """Prints an error on standard error, as a JSON problem document if `--json` was given."""
    if "--json" in sys.argv[1:]:
        problem: dict[str, Any] = {"code": type(error).__name__, "detail": str(error)}
        if isinstance(error, ProblemError):
            problem = {"status": error.status, "code": error.code, "detail": error.detail, **error.extra}
        if (field := getattr(error, "field", None) or getattr(error, "place", None)) is not None:
            problem["field"] = field
        _write_error(visible_json(json_text({"error": problem})))
    else:
        _write_error(continued(f"taskquorum: {str(error) or type(error).__name__}"))


class _Remarks(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return continued(super().format(record))


def _print_traceback(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    _write_error(continued("".join(traceback.format_exception(kind, error, trace)).rstrip()))


def _as_shown(value: Any) -> Any:
    """Converts the types that orjson does not support. A blob has the same form as in HTTP responses."""
    if isinstance(value, Decimal):
        return str(value)
    return to_wire(value, "$blob") if isinstance(value, Blob) else dict(value)


def _write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()


def _write_error(line: str) -> None:
    sys.stderr.write(line + "\n")
    sys.stderr.flush()
