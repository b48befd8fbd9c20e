"""Shows the agent's own messages in a program that has not configured logging."""

from __future__ import annotations

import logging
from typing import TextIO

from taskquorum.common.logs import escape_records


class Unconfigured(logging.StreamHandler[TextIO]):
    """Prints the agent's warnings to stderr with a timestamp, for as long as the program has not configured logging."""

    def __init__(self) -> None:
        super().__init__()
        self.setLevel(logging.WARNING)
        self.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))

    def emit(self, record: logging.LogRecord) -> None:
        if not logging.getLogger().handlers:
            super().emit(record)


def show_warnings() -> None:
    """Installs a fallback handler, so that a program that has not configured logging still shows why its tasks fail."""
    agent = logging.getLogger("taskquorum.agent")
    escape_records(agent)
    if not agent.handlers:
        agent.addHandler(Unconfigured())


def announce(message: str) -> None:
    """Logs a message at INFO level, and makes sure that it reaches stderr unless the program has configured logging itself."""
    notices = logging.getLogger("taskquorum.say")
    agent = logging.getLogger("taskquorum.agent")
    if notices.handlers:  # The command line has set up this logger, which is shown even without --verbose.
        notices.info("%s", message)
        return
    agent.info("%s", message)
    package = logging.getLogger("taskquorum")
    if len(agent.handlers) == 1 and isinstance(agent.handlers[0], Unconfigured) and not (agent.level or package.level):
        record = agent.makeRecord(agent.name, logging.INFO, __file__, 0, message, (), None)
        if not package.handlers and agent.filter(record):
            agent.handlers[0].handle(record)
