"""Decides whether a risk that the SDK has noticed fails the task, or is only attached to it as a warning."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, Protocol

from taskquorum.agent.replay.strictness import Strictness
from taskquorum.common.json_values import printable

WARNINGS_MAX: Final = 16
"""Maximum number of warnings per attempt. Without a limit, a loop with varying arguments would warn in every iteration."""
CAUTIONS: Final = frozenset(
    {
        "input_changed",
        "step_changes_input",
        "change_lost",
        "step_ambiguous",
        "error_not_recorded",
        "stream_incomplete",
    }
)
"""The codes of the warnings that do not prove a mistake, because a correct program can cause them too."""

RESCUE: Final = "To continue despite the difference, retry the task on an agent with strict_replay=False."

Report = Callable[[str, str], None]
"""A callback that reports a warning or a failure, given its code and its message."""


class WarningSink(Protocol):
    """Receives the risks that the replay engine notices, and decides whether each is a warning or fails the task."""

    def warn(self, code: str, message: str) -> None: ...
    def doubt(self, code: str, message: str) -> None: ...
    def caution(self, code: str, message: str) -> None: ...
    def loss(self, code: str, message: str) -> None: ...


class _Options(Protocol):
    strictness: Strictness
    fails_on_warnings: bool


class Warnings:
    """Reports the warnings of one run of a task function.

    The callback `attach` adds a warning to the task, and `refuse` fails the task. The class is thread-safe if both of them are.
    """

    messages: frozenset[str] = frozenset()

    def __init__(self, attach: Report, refuse: Report, options: _Options) -> None:
        self._attach = attach
        self._refuse = refuse
        self._options = options
        self._lock = threading.Lock()

    def warn(self, code: str, message: str) -> None:
        """Attaches a warning to the task."""
        with self._lock:
            if message in self.messages or len(self.messages) >= WARNINGS_MAX:
                return
            self.messages |= {message}
        self._attach(code, printable(message, 1_000))

    def doubt(self, code: str, message: str) -> None:
        """Reports that the replay may be incorrect. This fails the task under strict replay, and adds a warning otherwise."""
        (self._refuse if self._options.strictness >= Strictness.CALLS else self.warn)(code, message)

    def caution(self, code: str, message: str) -> None:
        """Reports a risk that correct programs can have too. It fails the task only with `fail_on_warnings`."""
        (self.doubt if self._options.fails_on_warnings else self.warn)(code, message)

    def loss(self, code: str, message: str) -> None:
        """Reports that this replay lacks something that the first run had. This fails a task that began strictly."""
        if self._options.strictness is Strictness.FULL:
            self._refuse(code, f"{message} {RESCUE}")
        else:
            self.caution(code, message)
