"""Logging setup for an agent: shows the agent's own messages, and copies task functions' `logging` records to task logs."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TextIO

from taskquorum.agent.context import current
from taskquorum.common.logs import escape_records


class TaskLogs(logging.Handler):
    """Copies records that are logged inside a task function to the task's log, with the same limits as `ctx.log`."""

    def emit(self, record: logging.LogRecord) -> None:
        context = current.get()
        if context is None or record.name.startswith("taskquorum."):
            return  # Skip records from outside a task, and the SDK's own records.
        try:
            context._state.progress.log(self.format(record), record.levelname.lower())
        except Exception:  # noqa: BLE001 — as every handler of logging does.
            self.handleError(record)


class Unconfigured(logging.StreamHandler[TextIO]):
    """Prints the agent's warnings to stderr with a timestamp, for as long as the program has not configured logging."""

    def __init__(self) -> None:
        super().__init__()
        self.setLevel(logging.WARNING)
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        if not [handler for handler in logging.getLogger().handlers if not isinstance(handler, TaskLogs)]:
            super().emit(record)


def show_warnings() -> None:
    """Installs a fallback handler, so that a program that has not configured logging still shows why its tasks fail."""
    agent = logging.getLogger("taskquorum.agent")
    escape_records(agent)
    if not agent.handlers:
        agent.addHandler(Unconfigured())


def announce(message: str) -> None:
    """Logs a message at INFO level, and makes sure that it reaches stderr unless the program has configured logging itself."""
    notices, agent = logging.getLogger("taskquorum.say"), logging.getLogger("taskquorum.agent")
    if notices.handlers:  # The command line has set up this logger, which is shown even without --verbose.
        notices.info("%s", message)
        return
    agent.info("%s", message)
    package = logging.getLogger("taskquorum")
    if len(agent.handlers) == 1 and isinstance(agent.handlers[0], Unconfigured) and not (agent.level or package.level):
        record = agent.makeRecord(agent.name, logging.INFO, __file__, 0, message, (), None)
        if not package.handlers and agent.filter(record):
            agent.handlers[0].handle(record)


def capture(level: str) -> Callable[[], None]:
    """Starts copying records of at least `level` to task logs, and returns a function that stops it.

    Other handlers continue to show the same records as before.
    """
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
