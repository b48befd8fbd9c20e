"""Decides what an exception of a step's function means, and converts between exceptions and the errors of recorded steps."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

import orjson

from taskquorum.agent.exceptions import BudgetExhausted, GraphFailed, StepFailed, TaskFailed
from taskquorum.agent.runtime.tracebacks import traceback_of
from taskquorum.agent.step_errors.error_classes import name_of
from taskquorum.agent.step_errors.error_details import DETAILS_BYTES_MAX, describe
from taskquorum.agent.step_errors.error_rebuilding import OnLostRead, rebuild, rebuild_from_text
from taskquorum.common.json_values import NotJsonError, TooLargeError, printable, text_of
from taskquorum.common.secret_values import masked, without_secrets

RAISED: Final = "raised:"
"""The prefix of the error code of a recorded exception. It is followed by the exception's module and class name."""
TRACEBACK_BYTES_MAX: Final = 4_000
_LINE_MAX: Final = 400


def lasting(error: BaseException) -> dict[str, str] | None:
    """Returns the error to record if a retry cannot fix it, or None otherwise.

    BudgetExhausted is not permanent, because the budget may be increased.
    """
    if isinstance(error, TaskFailed) and not error.attempt_retryable and not isinstance(error, BudgetExhausted):
        return _error(str(error.code) or "failed", error.message)
    if isinstance(error, NotJsonError | TooLargeError) and error.what == "step":
        return _error("step_not_json" if isinstance(error, NotJsonError) else "step_too_large", text_of(error))
    return None


def encode_error(error: BaseException) -> dict[str, Any]:
    """Returns the error to record for an exception of a step's function: its code, message and details. Never raises."""
    if isinstance(error, asyncio.CancelledError):
        # A step is cancelled when a timeout around it expires. Record TimeoutError, because that is what the caller sees.
        error = TimeoutError()
    recorded: dict[str, Any] = _error(RAISED + name_of(type(error)), text_of(error))
    if (details := describe(error)) is not None:
        recorded["details"] = details
    return recorded


def with_traceback(recorded: Mapping[str, Any], error: BaseException) -> Mapping[str, Any]:
    """Adds the exception's traceback to the details of an error. If there is too little room, its middle is left out."""
    details = recorded.get("details", {})
    if not details and recorded["code"].startswith(RAISED):
        return recorded
    room = min(TRACEBACK_BYTES_MAX, DETAILS_BYTES_MAX - len(orjson.dumps(details)) - len(',"traceback":'))
    lines = traceback_of(error).splitlines()
    for kept in (100, 40, 16, 6):
        shown = lines if len(lines) <= kept else [*lines[: kept // 2], "  …", *lines[-kept // 2 :]]
        text = "\n".join(printable(line, _LINE_MAX) for line in masked("\n".join(one[:5_000] for one in shown)).split("\n"))
        if len(orjson.dumps(text)) <= room:
            return {**recorded, "details": {**details, "traceback": text}}
    return recorded


def decode_error(error: Mapping[str, Any], step: str, child_id: str | None, on_lost_read: OnLostRead = None) -> BaseException:
    """Returns the exception that a step or child with this recorded error raises. Never raises."""
    code = error.get("code") or ""
    message = error.get("message") or ""
    if child_id is None and code.startswith(RAISED):
        rebuilt = rebuild(error.get("details"), on_lost_read)
        if rebuilt is None:
            rebuilt = rebuild_from_text(code.removeprefix(RAISED), message)
        if rebuilt is not None:
            return rebuilt
    details = error.get("details")
    if isinstance(details, Mapping) and "completed" in details:
        faults, cause, completed = details.get("faults", ()), details.get("cause"), details["completed"]
        return GraphFailed(code, message, step=step, child_id=child_id, faults=faults, cause=cause, completed=completed)
    return StepFailed(code, message, step=step, child_id=child_id)


def _error(code: str, message: str) -> dict[str, str]:
    return {"code": printable(code, 255), "message": printable(without_secrets(str(message)), 1_000)}
