"""What a process writes about itself: lines for people, or one JSON object a line for collectors.

What always holds: each line has a time (UTC) and a level; what looks like a secret is never written; a fault that
lasts is logged at once, and then ever more rarely, with how often it came. The Rust half
(`rust/runtime/src/telemetry/log_lines.rs`) writes the same.
"""

from __future__ import annotations

import logging
import re
import sys
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

import orjson

from taskquorum.common.json_values import printable

_SECRETS: Final = (
    # Credentials in a header, a URL, a query or a setting.
    (re.compile(r"(?i)\b(bearer|basic)\s+[\w.~+/=-]{8,}"), r"\1 ***"),
    (re.compile(r"(://[^/\s:@]*):[^/\s@]+@"), r"\1:***@"),
    (re.compile(r"(?i)((?:secret|token|password|passwd|api_?key)[\"']?\s*[=:]\s*[\"']?)[^\s\"'&,;)}]+"), r"\1***"),
)


def redacted(text: str) -> str:
    """The text without what looks like credentials."""
    for pattern, instead in _SECRETS:
        text = pattern.sub(instead, text)
    return text


REPEAT_S: Final = 60.0
"""How long a text is not written again at first; the pause doubles with each time that it is."""
REPEAT_S_MAX: Final = 3_600.0
TEXTS_MAX: Final = 1_000
"""Texts that are remembered."""


class Repeats(logging.Filter):
    """Passes over a text that was written a moment ago, and adds to the next one how often that was."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._now = now
        self._written: dict[str, tuple[float, float, int]] = {}
        """When it was written, for how long it is not written again, and how often it came since."""

    def filter(self, record: logging.LogRecord) -> bool:
        text, now = record.getMessage(), self._now()
        at, pause, more = self._written.get(text, (float("-inf"), 0.0, 0))
        if now - at < pause:
            self._written[text] = (at, pause, more + 1)
            return False
        if len(self._written) >= TEXTS_MAX:
            self._written = {one: seen for one, seen in self._written.items() if now - seen[0] < seen[1]}
        if text in self._written or len(self._written) < TEXTS_MAX:
            # One that was away for longer than that is a new fault.
            self._written[text] = (now, min(2 * pause, REPEAT_S_MAX) if now - at < 2 * pause else REPEAT_S, 0)
        if more:
            record.msg, record.args = f"{text} ({more} more times since it was last written)", None
        return True


class TextLines(logging.Formatter):
    """`TIME LEVEL message`, a traceback below its own."""

    def format(self, record: logging.LogRecord) -> str:
        return redacted(super().format(record))

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:
        return datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


class JsonLines(logging.Formatter):
    """`{"time","level","logger","message"}` and whose lines they are, with `error` for a traceback."""

    def __init__(self, whose: Mapping[str, str]) -> None:
        super().__init__()
        self._whose = whose

    def format(self, record: logging.LogRecord) -> str:
        shown = {
            "time": datetime.fromtimestamp(record.created, UTC),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": printable(redacted(record.getMessage()), sys.maxsize),
            **self._whose,
        }
        if record.exc_info:
            shown["error"] = printable(redacted(self.formatException(record.exc_info)), sys.maxsize)
        return orjson.dumps(shown, option=orjson.OPT_UTC_Z).decode()


def set_up(level: str, form: str, **whose: str) -> None:
    """Sends all logs to standard error, as `text` or `json`. What is logged to `taskquorum.say` is always written. `whose` are
    members of each JSON line."""
    handler, notices = logging.StreamHandler(sys.stderr), logging.StreamHandler(sys.stderr)
    as_json = form == "json"
    for one in (handler, notices):
        one.setFormatter(JsonLines(whose) if as_json else TextLines("%(asctime)s %(levelname)s %(message)s"))
        one.addFilter(Repeats())
    logging.basicConfig(level=level.upper(), handlers=[handler])
    say = logging.getLogger("taskquorum.say")
    say.setLevel(logging.INFO)
    say.propagate = False
    say.handlers = [notices]
    if as_json:
        sys.excepthook = lambda kind, error, trace: logging.critical("the process ends", exc_info=(kind, error, trace))
