"""Where log lines of an agent go: its own, and those that a task's function writes by `logging` (`Agent(task_logs="INFO")`)."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TextIO

from taskquorum.agent.context import current


class TaskLogs(logging.Handler):
    """Adds what is written while a function runs to its attempt's log, with the bounds of `ctx.log`."""

    def emit(self, record: logging.LogRecord) -> None:
        context = current.get()
        if context is None or record.name.startswith("taskquorum."):
            return  # The agent's own lines are about the task, not of it.
        try:
            context.journal.log(self.format(record), record.levelname.lower())
        except Exception:  # noqa: BLE001 — as every handler of logging does.
            self.handleError(record)


class Unconfigured(logging.StreamHandler[TextIO]):
    """Shows the agent's warnings with their time in a program that has not set up logging, as long as it has not."""

    def __init__(self) -> None:
        super().__init__()
        self.setLevel(logging.WARNING)
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        if not [handler for handler in logging.getLogger().handlers if not isinstance(handler, TaskLogs)]:
            super().emit(record)


def show_warnings() -> None:
    """So that a program without any logging set up still shows why its tasks fail."""
    agent = logging.getLogger("taskquorum.agent")
    if not agent.handlers:
        agent.addHandler(Unconfigured())


def capture(level: str) -> Callable[[], None]:
    """Begins to capture; returns what ends it. What other handlers show stays as it was."""
    if not level:
        return lambda: None
    root, handler = logging.getLogger(), TaskLogs(level.upper())
    handler.setFormatter(logging.Formatter("%(name)s: %(message)s"))
    before = root.level
    levels = [(other, other.level) for other in root.handlers]
    if handler.level < before:
        for other in root.handlers:
            other.setLevel(max(other.level, before))
        root.setLevel(handler.level)
    root.addHandler(handler)

    def restore() -> None:
        root.removeHandler(handler)
        root.setLevel(before)
        for other, shown in levels:
            other.setLevel(shown)

    return restore
