"""Exceptions that stop an attempt early. The agent raises some of them in a task function, and the function raises others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from taskquorum.errors import TaskquorumError


class LeaseLost(TaskquorumError):
    """Raised in a task function when the agent no longer holds the attempt. Stop, because the result would be rejected."""


class LeaseSuspended(LeaseLost):
    """Raised when the agent could not renew its lease in time. The attempt is abandoned, but does not count as a failure."""


class Cancelled(TaskquorumError):
    """Raised in a task function when the task is cancelled. The function should clean up and stop soon."""


class TaskFailed(TaskquorumError):
    """Raise this in a task function to fail the attempt with your own error code."""

    def __init__(self, code: str, message: str = "", *, retryable: bool = True, retry_after_ms: int | None = None) -> None:
        """Creates the error.

        Args:
            code: A machine-readable error code, at most 255 characters.
            message: A description of the failure.
            retryable: Whether the task should be retried if it has attempts left.
            retry_after_ms: The minimum delay before the next attempt, in milliseconds.
        """
        super().__init__(f"{code}: {message}" if message else code)
        self.code = code
        self.message = message
        self.attempt_retryable = retryable
        self.retry_after_ms = retry_after_ms


class BudgetExhausted(TaskFailed):
    """Raised when the task's budget has too little left. If it is not caught, the task fails, but keeps its checkpoint."""

    def __init__(self, message: str = "") -> None:
        super().__init__("budget_exhausted", message, retryable=False)


class StepFailed(TaskFailed):
    """Raised when a step has failed permanently, or when an awaited child task did not complete.

    Every replay raises the same error again. If it is not caught, the task fails with the same `code`.
    """

    def __init__(self, code: str, message: str = "", *, step: str = "", child_id: str | None = None) -> None:
        """Creates the error.

        Args:
            code: The error code of the step or child task.
            message: A description of the failure.
            step: The name of the step or child task.
            child_id: The id of the child task, or None for a step.
        """
        where = f"step {step!r}" if child_id is None else f"child {step} {child_id}"
        super().__init__(code, f"{message} ({where})" if message else where, retryable=False)
        self.step = step
        self.child_id = child_id


class GraphFailed(StepFailed):
    """Raised when an awaited graph was refused or has failed, so that another plan could succeed (docs/guides/fleets.md).

    `message` describes the faults or the root cause in words that a model can use. The code is `plan_refused` if nothing has run.

    Attributes:
        faults: The faults of a refused graph.
        cause: The task that has failed by itself, with `task_id`, `name`, `task_type`, `code` and `message`, or None.
        completed: The ids of the graph's completed tasks, by name. The next graph can depend on them.
    """

    def __init__(
        self,
        code: str,
        message: str = "",
        *,
        step: str = "",
        child_id: str | None = None,
        faults: Sequence[str] = (),
        cause: Mapping[str, Any] | None = None,
        completed: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(code, message, step=step, child_id=child_id)
        self.message = message
        self.faults = list(faults)
        self.cause = cause
        self.completed = dict(completed or {})


def is_budget_exhausted(error: BaseException | None) -> bool:
    """Returns whether the error is `BudgetExhausted`, or the failure of a child task for the same reason."""
    return isinstance(error, TaskFailed) and error.code == "budget_exhausted"


class Suspended(BaseException):
    """Unwinds a task function when its attempt stops early, usually to wait for a sleep, a child task or an answer.

    It does not derive from `Exception`, so `except Exception` does not catch it. Catching it has no effect on the task: no
    further step starts, and the function is replayed when the wait is over.
    """

    def __init__(self, question: dict[str, Any]) -> None:
        super().__init__(
            question.get("prompt")
            or question.get("signal")
            or "the task was suspended and will resume in a later attempt. Do not catch this exception."
        )
        self.question = question
