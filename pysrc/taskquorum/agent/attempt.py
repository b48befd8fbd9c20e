"""How an attempt ended, as the API takes it: whatever a function returns or raises has one result, or one failure with its
reason."""

from __future__ import annotations

import asyncio
import traceback
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from taskquorum.agent.exceptions import (
    Cancelled,
    LeaseLost,
    Suspended,
    TaskFailed,
)
from taskquorum.client.task import Dag
from taskquorum.common.json_values import (
    NotJsonError,
    TooLargeError,
    encode_bounded,
    printable,
    text_of,
)
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX
from taskquorum.errors import StaleEpochError

ERROR_TEXT_MAX = 2_000
RETRY_AFTER_MS_MAX = 315_360_000_000
"""Ten years, the API's bound."""
ERRORS_NAMED_MAX = 5
"""Of a group of exceptions, so many are named in the message."""


class Stop(Enum):
    """Why the agent interrupts an attempt."""

    CANCEL = "cancelled"
    TIMEOUT = "timeout"
    """It took longer than `run_ms`."""
    LOST = "lost"
    """It is no longer the agent's: nothing is reported."""


@dataclass(slots=True)
class Ended:
    """The end of an attempt."""

    wire: dict[str, Any] = field(default_factory=dict)
    """`status`, and the `error` of a failure."""
    result: bytes | None = None
    """JSON."""
    is_lost: bool = False
    """Another attempt holds the task: there is nothing to report."""
    question: dict[str, Any] | None = None
    """Instead of an end: what the task waits for."""
    trace: str = ""
    """Traceback of an unexpected exception, for the logs."""

    @property
    def reason(self) -> str:
        """Of a failure: its code and message, on one line."""
        error = self.wire.get("error") or {}
        return f"{error.get('code')}: {error.get('message')}".replace("\n", " ⏎ ")


def completed(result: Any) -> Ended:
    """Raises NotJsonError or TooLargeError. A plan cannot be offloaded: the cluster reads it."""
    if isinstance(result, Dag):
        return Ended({"status": "completed"}, encode_bounded(result.to_wire(), "result"))
    return Ended({"status": "completed"}, encode_bounded(result, "result", OFFLOADED_BYTES_MAX))


def failure(code: str, message: str, retryable: bool = True, retry_after_ms: int | None = None) -> dict[str, Any]:
    error: dict[str, Any] = {
        "code": printable(str(code), 255) or "failed",
        "message": printable(str(message), ERROR_TEXT_MAX),
        "retryable": bool(retryable),
    }
    if retry_after_ms is not None:
        error["retry_after_ms"] = min(max(0, int(retry_after_ms)), RETRY_AFTER_MS_MAX)
    return {"status": "failed", "error": error}


def ended_by(error: BaseException, stop: Stop | None = None) -> Ended:
    """What an exception that a function raised, or that interrupted it, means for its attempt. Raises nothing, whatever the
    exception's class does."""
    try:
        return _ended_by(error, stop)
    except Exception as broken:  # noqa: BLE001 — formatting runs code of the function's own classes.
        text = f"it raised an exception that cannot be shown ({type(broken).__name__})"
        return Ended(failure(type(error).__name__, text), trace=traceback_of(error))


def _ended_by(error: BaseException, stop: Stop | None) -> Ended:
    if isinstance(error, BaseExceptionGroup):
        return _ended_by_group(error, stop)
    if isinstance(error, Suspended):
        return Ended(question=error.question)
    if isinstance(error, TaskFailed):
        return Ended(failure(error.code, error.message, error.attempt_retryable, error.retry_after_ms))
    if isinstance(error, Cancelled) or (isinstance(error, asyncio.CancelledError) and stop is Stop.CANCEL):
        return Ended(
            failure("cancelled", text_of(error) if isinstance(error, Cancelled) else "it was cancelled", retryable=False)
        )
    if stop is Stop.TIMEOUT and isinstance(error, asyncio.CancelledError | LeaseLost):
        return Ended(failure("timeout", "the attempt took longer than run_ms"))
    if isinstance(error, LeaseLost):
        return Ended(failure("lease_lost", text_of(error)), is_lost=isinstance(error.__cause__, StaleEpochError))
    if isinstance(error, asyncio.CancelledError):
        return Ended(failure("CancelledError", "something that the function awaited was cancelled"), trace=traceback_of(error))
    if isinstance(error, NotJsonError):
        return Ended(failure(f"{error.what}_not_json", text_of(error), retryable=False))
    if isinstance(error, TooLargeError):
        return Ended(failure(f"{error.what}_too_large", text_of(error), retryable=False))
    if isinstance(error, SystemExit):
        return Ended(failure("SystemExit", f"sys.exit({error}) was called: return, or raise an error"), trace=traceback_of(error))
    if isinstance(error, MemoryError):
        return Ended(failure("MemoryError", str(error) or "there was no memory for it"), trace=traceback_of(error))
    return Ended(failure(type(error).__name__, text_of(error)), trace=traceback_of(error))


def _ended_by_group(group: BaseExceptionGroup[Any], stop: Stop | None) -> Ended:
    """Errors in an `asyncio.TaskGroup`: one alone counts as if it had been raised alone, several are named."""
    asked = group.subgroup(Suspended)
    leaves = _leaves(group if asked is None else asked)
    if asked is not None or len(leaves) == 1:
        alone = ended_by(leaves[0], stop)
        return alone if not alone.trace else Ended(alone.wire, trace=traceback_of(group))
    kinds = {type(leaf).__name__ for leaf in leaves}
    named = "; ".join(f"{type(leaf).__name__}: {text_of(leaf)}" for leaf in leaves[:ERRORS_NAMED_MAX])
    more = f"; and {len(leaves) - ERRORS_NAMED_MAX} more" if len(leaves) > ERRORS_NAMED_MAX else ""
    ends = [leaf for leaf in leaves if isinstance(leaf, TaskFailed)]
    retryable = all(leaf.attempt_retryable for leaf in ends)
    code = kinds.pop() if len(kinds) == 1 else type(group).__name__
    return Ended(failure(code, f"{len(leaves)} errors: {named}{more}", retryable), trace=traceback_of(group))


def _leaves(group: BaseExceptionGroup[Any]) -> list[BaseException]:
    """The errors in a group and the groups in it, in order."""
    found: list[BaseException] = []
    for error in group.exceptions:
        found += _leaves(error) if isinstance(error, BaseExceptionGroup) else [error]
    return found


def traceback_of(error: BaseException) -> str:
    """As Python prints it, without the agent's own frames at its beginning."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None and trace.tb_frame.f_globals.get("__package__") == "taskquorum":
        trace = trace.tb_next
    try:
        return "".join(traceback.format_exception(type(error), error, trace))
    except Exception as broken:  # noqa: BLE001 — formatting runs code of the function's own classes.
        return f"{type(error).__name__} (its traceback cannot be shown: {type(broken).__name__})"
