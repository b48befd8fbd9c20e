"""The exceptions that `TaskEnvironment` raises in tests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskquorum.errors import TaskquorumError


class Crashed(TaskquorumError):
    """Raised when the attempt has crashed where the test asked it to. The next `run` resumes from the recorded steps."""


class InputRequired(TaskquorumError):
    """Raised when the task waits for an answer or a signal that the test has not given. Call `answer`, and then `run` again."""

    def __init__(self, question: Mapping[str, Any]) -> None:
        super().__init__(
            f"the task is waiting for an answer to {question.get('prompt') or question['name']!r}. Pass it in "
            "TaskEnvironment(answers=...), or call answer() and run the task again."
        )
        self.question = {name: value for name, value in question.items() if name not in ("id", "asked_at")}
        """The oldest open question: its `name`, and either `prompt` and `schema`, or `signal`."""


class MissingChild(AssertionError):
    """Raised when the test has not defined a child task or an answer that a child needs.

    It is not reported as a failure of the child, because the parent might catch that and hide the mistake.
    """


class ReplayMismatch(AssertionError):
    """Raised when a task function behaves differently after a crash than without one, or differs from a recorded history."""
