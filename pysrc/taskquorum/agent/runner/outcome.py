"""Converts a task function's return value or exception into the result or failure that is reported to the cluster."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from taskquorum.agent.exceptions import (
    Cancelled,
    LeaseLost,
    LeaseSuspended,
    Suspended,
    TaskFailed,
)
from taskquorum.agent.retry import Retry
from taskquorum.agent.runtime.tracebacks import traceback_of
from taskquorum.agent.step_errors import provider_errors
from taskquorum.agent.step_errors.error_keys import masked_text
from taskquorum.common.json_values import NotJsonError, TooLargeError, printable, text_of
from taskquorum.errors import StaleEpochError

ERROR_TEXT_MAX = 2_000
RETRY_AFTER_MS_MAX = 315_360_000_000
"""Ten years, the largest retry delay that the API accepts."""
ERRORS_NAMED_MAX = 5
"""Maximum number of an exception group's errors that are listed in the failure message."""


class Stop(Enum):
    """The reason why the agent interrupts an attempt."""

    CANCEL = "cancelled"
    TIMEOUT = "timeout"
    """The attempt ran for longer than its `run_ms` timeout."""
    LOST = "lost"
    """The agent no longer holds the attempt, so its outcome is not reported."""


@dataclass(slots=True)
class Ended:
    """The outcome of an attempt."""

    wire: dict[str, Any] = field(default_factory=dict)
    """The `status` field, and a failure's `error` or a result's `quality`, in the API's format."""
    result: bytes | None = None
    """The result, encoded as JSON."""
    is_lost: bool = False
    """True if another attempt holds the task or the agent's lease was suspended. In that case no failure is reported."""
    question: dict[str, Any] | None = None
    """Describes what the task is waiting for, if the attempt was suspended rather than finished."""
    trace: str = ""
    """Traceback of an unexpected exception, for the logs."""
    session: bytes | None = None
    """A completed turn's changes to its session, in the API's format."""

    @property
    def reason(self) -> str:
        """The failure's code and message on a single line."""
        error = self.wire.get("error") or {}
        return f"{error.get('code')}: {error.get('message')}".replace("\n", " ⏎ ")


def failure(code: str, message: str, retryable: bool = True, retry_after_ms: int | None = None) -> dict[str, Any]:
    error: dict[str, Any] = {
        "code": printable(str(code), 255) or "failed",
        "message": printable(str(message), ERROR_TEXT_MAX),
        "retryable": bool(retryable),
    }
    if retry_after_ms is not None:
        error["retry_after_ms"] = min(max(0, int(retry_after_ms)), RETRY_AFTER_MS_MAX)
    return {"status": "failed", "error": error}


def timed_out() -> Ended:
    return Ended(
        failure("timeout", "the attempt took longer than run_ms. Raise the task's run_ms timeout if it needs more time.")
    )


def ended_by(error: BaseException, stop: Stop | None = None) -> Ended:
    """Returns the outcome of an attempt that raised `error` or was interrupted by it.

    This function never raises, even if the exception's own methods do.
    """
    try:
        return _ended_by(error, stop)
    except Exception as broken:  # noqa: BLE001 — formatting runs code of the function's own classes.
        text = (
            f"the task function raised an exception whose message could not be formatted ({type(broken).__name__}). Check "
            "the exception's __str__ method."
        )
        return Ended(failure(type(error).__name__, text), trace=_trace(error))


def apply_retry(ended: Ended, error: BaseException, retry: Retry) -> None:
    """Marks a failure as not retryable if the retry policy's `on`, `when` or `is_repeatable` rejects the error."""
    shown = ended.wire.get("error")
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    if shown is None or not shown["retryable"] or not isinstance(error, Exception) or isinstance(error, LeaseLost):
        return
    try:
        is_selected = isinstance(error, retry.on) and (retry.when is None or retry.when(error))
        shown["retryable"] = bool(is_selected and (retry.is_repeatable is None or retry.is_repeatable()))
    except Exception as broken:  # noqa: BLE001 — these functions are the user's code.
        shown["retryable"] = False
        ended.trace = _trace(broken)


def _ended_by(error: BaseException, stop: Stop | None) -> Ended:
    if isinstance(error, BaseExceptionGroup):
        return _ended_by_group(error, stop)
    if isinstance(error, Suspended):
        return Ended(question=error.question)
    if isinstance(error, TaskFailed):
        message = masked_text(str(error.message), error)
        return Ended(failure(error.code, message, error.attempt_retryable, error.retry_after_ms))
    if isinstance(error, Cancelled) or (isinstance(error, asyncio.CancelledError) and stop is Stop.CANCEL):
        return Ended(
            failure("cancelled", _message(error) if isinstance(error, Cancelled) else "the task was cancelled", retryable=False)
        )
    if stop is Stop.TIMEOUT and isinstance(error, asyncio.CancelledError | LeaseLost):
        return timed_out()
    if isinstance(error, LeaseLost):
        is_lost = isinstance(error, LeaseSuspended) or isinstance(error.__cause__, StaleEpochError)
        return Ended(failure("lease_lost", _message(error)), is_lost=is_lost)
    if isinstance(error, asyncio.CancelledError):
        return Ended(
            failure(
                "CancelledError",
                "the task function awaited an asyncio task or future that was cancelled. Catch asyncio.CancelledError there "
                "if this is expected.",
            ),
            trace=_trace(error),
        )
    if isinstance(error, NotJsonError):
        return Ended(failure(f"{error.what}_not_json", _message(error), retryable=False))
    if isinstance(error, TooLargeError):
        return Ended(failure(f"{error.what}_too_large", _message(error), retryable=False))
    if isinstance(error, SystemExit):
        message = f"the task function called sys.exit({_message(error)}). Return a result or raise an exception instead."
        return Ended(failure("SystemExit", message), trace=_trace(error))
    if isinstance(error, MemoryError):
        return Ended(
            failure(
                "MemoryError", str(error) or "the task function ran out of memory. Give the agent more memory or fewer slots."
            ),
            trace=_trace(error),
        )
    return Ended(failure(type(error).__name__, _message(error), not provider_errors.is_final(error)), trace=_trace(error))


def _ended_by_group(group: BaseExceptionGroup[Any], stop: Stop | None) -> Ended:
    """Returns the outcome for an exception group, such as one from `asyncio.TaskGroup`.

    A single error is treated as if it had been raised directly. Several errors are listed in one message.
    """
    asked = group.subgroup(Suspended)
    leaves = _leaves(group if asked is None else asked)
    if asked is not None or len(leaves) == 1:
        alone = ended_by(leaves[0], stop)
        return alone if not alone.trace else Ended(alone.wire, trace=_trace(group))
    kinds = {type(leaf).__name__ for leaf in leaves}
    named = "; ".join(f"{type(leaf).__name__}: {_message(leaf)}" for leaf in leaves[:ERRORS_NAMED_MAX])
    more = f"; and {len(leaves) - ERRORS_NAMED_MAX} more" if len(leaves) > ERRORS_NAMED_MAX else ""
    ends = [leaf for leaf in leaves if isinstance(leaf, TaskFailed)]
    retryable = all(leaf.attempt_retryable for leaf in ends) and not any(map(provider_errors.is_final, leaves))
    code = kinds.pop() if len(kinds) == 1 else type(group).__name__
    return Ended(failure(code, f"{len(leaves)} errors: {named}{more}", retryable), trace=_trace(group))


def _message(error: BaseException) -> str:
    return masked_text(text_of(error), error)


def _trace(error: BaseException) -> str:
    return masked_text(traceback_of(error), error)


def _leaves(group: BaseExceptionGroup[Any]) -> list[BaseException]:
    """Returns the exceptions of a group and of its nested groups as a flat list, in order."""
    found: list[BaseException] = []
    for error in group.exceptions:
        found += _leaves(error) if isinstance(error, BaseExceptionGroup) else [error]
    return found
