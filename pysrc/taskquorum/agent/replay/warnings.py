"""Decides whether a risk that the SDK has noticed fails the task, or is only attached to it as a warning."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Protocol

from taskquorum.common.json_values import printable

WARNINGS_MAX: Final = 16
"""Maximum number of warnings per attempt. Without a limit, a loop with varying arguments would warn in every iteration."""
CAUTIONS: Final = frozenset(
    {
        "input_changed",
        "step_changes_input",
        "change_lost",
        "step_ambiguous",
        "effect_repeated",
        "error_not_recorded",
        "stream_incomplete",
    }
)
"""The codes of the warnings that do not prove a mistake, because a correct program can cause them too."""

Report = Callable[[str, str], None]
"""A callback that reports a warning or a failure, given its code and its message."""


class WarningSink(Protocol):
    """Receives the risks that the replay engine notices, and decides whether each is a warning or fails the task."""

    def warn(self, code: str, message: str) -> None: ...
    def doubt(self, code: str, message: str) -> None: ...
    def caution(self, code: str, message: str) -> None: ...


class Warnings:
    """Reports the warnings of one run of a task function.

    The callback `attach` adds a warning to the task, and `refuse` fails the task. The class is thread-safe if both of them are.
    """

    _messages: frozenset[str] = frozenset()

    def __init__(self, attach: Report, refuse: Report, *, is_strict: bool, fails_on_cautions: bool) -> None:
        self._attach = attach
        self._refuse = refuse
        self._is_strict = is_strict
        self._fails_on_cautions = fails_on_cautions
        self._lock = threading.Lock()

    def warn(self, code: str, message: str) -> None:
        """Attaches a warning to the task."""
        with self._lock:
            if message in self._messages or len(self._messages) >= WARNINGS_MAX:
                return
            self._messages |= {message}
        self._attach(code, printable(message, 1_000))

    def doubt(self, code: str, message: str) -> None:
        """Reports that the replay may be incorrect. This fails the task under strict replay, and adds a warning otherwise."""
        (self._refuse if self._is_strict else self.warn)(code, message)

    def caution(self, code: str, message: str) -> None:
        """Reports a risk that correct programs can have too. It fails the task only with `fail_on_warnings`."""
        (self.doubt if self._fails_on_cautions else self.warn)(code, message)
