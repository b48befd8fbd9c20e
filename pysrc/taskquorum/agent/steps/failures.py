"""What an exception of a step's function means: a failure to record, a provider's rate limit, or neither."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from email.utils import parsedate_to_datetime
from typing import Any, Final

from taskquorum.agent.exceptions import BudgetExhausted, StepFailed, TaskFailed
from taskquorum.agent.steps.history import Recorded, StepId
from taskquorum.common.json_values import NotJsonError, TooLargeError, printable, text_of

RAISED: Final = "raised:"
"""Begins the code of an exception that the task's function caught before it went on; module and class follow."""
PAUSE_MS_MAX: Final = 86_400_000


def lasting(error: BaseException) -> dict[str, str] | None:
    """The error to record, if no repetition mends it. A budget may be raised."""
    if isinstance(error, TaskFailed) and not error.attempt_retryable and not isinstance(error, BudgetExhausted):
        return _error(str(error.code) or "failed", error.message)
    if isinstance(error, NotJsonError | TooLargeError) and error.what == "step":
        return _error("step_not_json" if isinstance(error, NotJsonError) else "step_too_large", text_of(error))
    return None


def caught(error: BaseException) -> dict[str, str]:
    """The error to record for an exception after which the function went on to the next step of the same name."""
    # A step is cancelled by a timeout around it, which its caller sees as TimeoutError.
    kind = TimeoutError if isinstance(error, asyncio.CancelledError) else type(error)
    return _error(f"{RAISED}{kind.__module__}:{kind.__qualname__}", text_of(error))


def replayed(step: StepId, recorded: Recorded) -> BaseException:
    """What a step with a recorded error raises."""
    if recorded.child_id is None and recorded.code.startswith(RAISED):
        module, _, name = recorded.code.removeprefix(RAISED).partition(":")
        kind: Any = sys.modules.get(module)
        for part in name.split("."):
            kind = getattr(kind, part, None)
        if isinstance(kind, type) and issubclass(kind, Exception):
            with contextlib.suppress(Exception):
                return kind(recorded.message)
            error = kind.__new__(kind)
            error.args = (recorded.message,)
            return error
    return StepFailed(recorded.code, recorded.message, step=step.name, child_id=recorded.child_id)


def rate_limited_ms(error: BaseException, refused_before: int) -> int | None:
    """How long the provider takes no call, if the error is its 429: as it says, else a second that doubles up to a minute.

    Knows `TaskFailed("rate_limited")` and the errors of openai, anthropic, httpx, requests, aiohttp and urllib by their
    attributes."""
    said_ms: float | None
    if isinstance(error, TaskFailed):
        if str(error.code) not in ("429", "rate_limited") or not error.attempt_retryable:
            return None
        said_ms = error.retry_after_ms
    else:
        sources = (error, getattr(error, "response", None))
        if not any(getattr(source, name, None) == 429 for source in sources for name in ("status_code", "status")):
            return None
        said_ms = next(filter(None, (_retry_after_ms(getattr(source, "headers", None)) for source in sources)), None)
    return int(min(max(1, said_ms), PAUSE_MS_MAX)) if said_ms else min(60_000, 1_000 << refused_before)


def _retry_after_ms(headers: Any) -> float | None:
    with contextlib.suppress(AttributeError, TypeError, ValueError):
        found = {str(name).lower(): str(value) for name, value in headers.items()}
        if "retry-after-ms" in found:
            return float(found["retry-after-ms"])
        said = found.get("retry-after", "")
        return 1000 * (float(said) if said[:1].isdigit() else parsedate_to_datetime(said).timestamp() - time.time())
    return None


def _error(code: str, message: str) -> dict[str, str]:
    return {"code": printable(code, 255), "message": printable(str(message), 1_000)}
