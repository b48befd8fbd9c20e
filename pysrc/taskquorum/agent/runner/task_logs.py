"""Copies the `logging` records of task functions to their tasks' logs.

No logger or handler is changed, so the program's handlers receive exactly the same records as without `task_logs`. A handler on
the root logger cannot achieve that. It misses loggers that do not propagate, disables `basicConfig` and `logging.lastResort`, and
sees lower levels only if every other handler sees them too. This module therefore extends two methods of `logging.Logger`.
"""

from __future__ import annotations

import copy
import functools
import logging

from taskquorum.agent.context import current
from taskquorum.common.patches import Patch


class _TaskLog(logging.Handler):
    """Adds a record to the current task's log, with the same limits as `ctx.log`."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            if (context := current.get()) is not None:
                # Format a copy, because formatting caches the message and traceback in the record, which other handlers also use.
                context._state.progress.log(self.format(copy.copy(record)), record.levelname.lower())
        except Exception:  # noqa: BLE001 — as every handler of logging does.
            self.handleError(record)


def _is_captured(logger: logging.Logger, level: int) -> bool:
    """Returns whether a record of this logger and level is copied to the current task's log.

    The agent's `log_level` overrides the root logger's level. A logger that has a level of its own keeps it.
    """
    context = current.get()
    if context is None or (least := context._state.log_level) is None or level < least:
        return False
    if logger.disabled or logger.manager.disable >= level or logger.name.startswith("taskquorum."):
        return False
    while logger.parent is not None:
        if logger.level:
            return level >= logger.level
        logger = logger.parent
    return True


@functools.cache
def capture() -> None:
    """Patches `logging` to copy log records into the task's log, for attempts that have a `log_level`. Other code is not
    affected.
    """
    is_enabled_for = logging.Logger.isEnabledFor
    handle = logging.Logger.handle
    task_log = _TaskLog()
    task_log.setFormatter(logging.Formatter("%(name)s: %(message)s"))

    def is_enabled_or_captured(self: logging.Logger, level: int) -> bool:
        return is_enabled_for(self, level) or _is_captured(self, level)

    def copy_and_handle(self: logging.Logger, record: logging.LogRecord) -> None:
        if not _is_captured(self, record.levelno):
            handle(self, record)
        elif filtered := self.filter(record):
            record = filtered if isinstance(filtered, logging.LogRecord) else record
            task_log.emit(record)
            if is_enabled_for(self, record.levelno):
                self.callHandlers(record)

    Patch.LOGGING.replace(logging.Logger, "isEnabledFor", is_enabled_or_captured)
    Patch.LOGGING.replace(logging.Logger, "handle", copy_and_handle)
