"""What ends an attempt before its function returns: raised into the function, or by it."""

from __future__ import annotations

from typing import Any

from taskquorum.errors import TaskquorumError


class LeaseLost(TaskquorumError):
    """The agent may no longer work on this attempt: stop, its result would be refused."""


class Cancelled(TaskquorumError):
    """A cancel of this task was requested: stop soon and undo what needs undoing."""


class TaskFailed(TaskquorumError):
    """Raised by a task's function to fail its attempt with a code of its own."""

    def __init__(self, code: str, message: str = "", *, retryable: bool = True, retry_after_ms: int | None = None) -> None:
        """`code` ≤ 255 characters; `retryable` whether another attempt may help, `retry_after_ms` its least pause."""
        super().__init__(f"{code}: {message}" if message else code)
        self.code = code
        self.message = message
        self.attempt_retryable = retryable
        self.retry_after_ms = retry_after_ms


class BudgetExhausted(TaskFailed):
    """The budget has less left than the task still needs. Left alone, it ends the task; what was saved as checkpoint stays."""

    def __init__(self, message: str = "") -> None:
        super().__init__("budget_exhausted", message, retryable=False)


class StepFailed(TaskFailed):
    """A step has failed for good, or an awaited child did not complete. Every attempt gets it again; left alone, it ends the task
    with the same `code`."""

    def __init__(self, code: str, message: str = "", *, step: str = "", child_id: str | None = None) -> None:
        """`step` is the step's name, `child_id` the child's id."""
        where = f"step {step!r}" if child_id is None else f"child {step} {child_id}"
        super().__init__(code, f"{message} ({where})" if message else where, retryable=False)
        self.step = step
        self.child_id = child_id


class Suspended(BaseException):
    """The attempt ends here: its task waits for an answer, a time or children. No Exception, so that `except Exception` does
    not catch it; a function that must tidy up does so in `finally`."""

    def __init__(self, question: dict[str, Any]) -> None:
        super().__init__(question.get("prompt") or question.get("signal") or "the task waits without a slot")
        self.question = question
