"""JSON and failures: what commands print without rich."""

from __future__ import annotations

import sys
from typing import Any

import orjson

from taskquorum.common.blob import Blob, to_wire
from taskquorum.errors import ProblemError


def on_terminal() -> bool:
    return sys.stdout.isatty()


def as_shown(value: Any) -> dict[str, Any]:
    """What orjson does not write itself: a mapping, or a blob as HTTP answers show it."""
    return to_wire(value, "$blob") if isinstance(value, Blob) else dict(value)


def print_json(value: Any) -> None:
    """One JSON document, indented on a terminal and one line elsewhere."""
    option = orjson.OPT_INDENT_2 if on_terminal() else 0
    sys.stdout.write(orjson.dumps(value, option=option, default=as_shown).decode() + "\n")
    sys.stdout.flush()


def say(message: str) -> None:
    """A remark for people, on standard error."""
    sys.stderr.write(message + "\n")
    sys.stderr.flush()


def print_failure(error: BaseException) -> None:
    """A failure on standard error: as its problem document when the command was asked for JSON."""
    if "--json" in sys.argv[1:]:
        problem: dict[str, Any] = {"code": type(error).__name__, "detail": str(error)}
        if isinstance(error, ProblemError):
            problem = {"status": error.status, "code": error.code, "detail": error.detail, **error.extra}
        say(orjson.dumps({"error": problem}).decode())
    else:
        say(f"taskquorum: {error or type(error).__name__}")
