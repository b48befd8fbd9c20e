"""Formats a process's logs as text for people, or as JSON lines for log collectors.

Each line has a UTC time and a level, and anything that looks like a secret is redacted. A repeated message is logged once, and
then at growing intervals with a count. A message always takes one line, and the lines of a traceback are marked as continuations.
`rust/runtime/src/telemetry/log_lines.rs` uses the same format.
"""

from __future__ import annotations

import logging
import re
import sys
import threading
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

import orjson

from taskquorum.common.control_characters import CONTINUATION, continued, one_line, visible_json
from taskquorum.common.json_values import printable

_SECRETS: Final = (
    # These patterns match credentials in a header, a URL, a query string or a setting.
    (re.compile(r"(?i)\b(bearer|basic)\s+[\w.~+/=-]{8,}"), r"\1 ***"),
    (re.compile(r"(://[^/\s:@]*):[^/\s@]+@"), r"\1:***@"),
    (re.compile(r"(?i)((?:secret|token|password|passwd|api_?key)[\"']?\s*[=:]\s*[\"']?)[^\s\"'&,;)}]+"), r"\1***"),
)


def redacted(text: str) -> str:
    """Returns the text with anything that looks like a credential replaced by `***`."""
    for pattern, instead in _SECRETS:
        text = pattern.sub(instead, text)
    return text


REPEAT_S: Final = 60.0
"""How long a repeated message is suppressed at first. The interval doubles each time the message is logged again."""
REPEAT_S_MAX: Final = 3_600.0
TEXTS_MAX: Final = 1_000
"""Number of distinct messages that are tracked for suppression."""


class Repeats(logging.Filter):
    """Suppresses a message that was logged recently, and adds the number of suppressed repeats when it is next logged."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._now = now
        self._written: dict[str, tuple[float, float, int]] = {}
        """For each message: when it was last logged, how long it is suppressed, and how many repeats were suppressed since."""

    def filter(self, record: logging.LogRecord) -> bool:
        text = _original_message(record)
        now = self._now()
        at, pause, more = self._written.get(text, (float("-inf"), 0.0, 0))
        if now - at < pause:
            self._written[text] = (at, pause, more + 1)
            return False
        if len(self._written) >= TEXTS_MAX:
            self._written = {one: seen for one, seen in self._written.items() if now - seen[0] < seen[1]}
        if text in self._written or len(self._written) < TEXTS_MAX:
            # A message that has not occurred for twice its interval counts as new, and starts again with the shortest interval.
            self._written[text] = (now, min(2 * pause, REPEAT_S_MAX) if now - at < 2 * pause else REPEAT_S, 0)
        if more:
            record.msg = f"{text} ({more} more times since it was last written)"
            record.args = None
            record.unescaped_message = None
        return True


_TRACEBACK: Final = re.compile(r"\n(?=(?:  \+ Exception Group )?Traceback \(most recent call last\):\n)")


def _escaped(message: str) -> str:
    """Returns a message as one line. A traceback in it, such as one from another process, keeps its lines."""
    line, *trace = _TRACEBACK.split(message, maxsplit=1)
    return one_line(line) + "".join(CONTINUATION + continued(one) for one in trace)


def _original_message(record: logging.LogRecord) -> str:
    return str(getattr(record, "unescaped_message", None) or record.getMessage())


def escape_records(logger: logging.Logger) -> None:
    """Escapes the records of one of the SDK's loggers before they reach the handlers that a program has set up itself."""
    logger.addFilter(_escape_record)


def _escape_record(record: logging.LogRecord) -> bool:
    message = record.getMessage()
    if (escaped := _escaped(message)) != message:
        record.unescaped_message = message
        record.msg = escaped
        record.args = None
    if record.exc_info:
        record.exc_text = CONTINUATION[1:] + continued(logging.Formatter().formatException(record.exc_info))
    return True


class TextLines(logging.Formatter):
    """Formats a record as `TIME LEVEL message`, with any traceback on continuation lines."""

    def format(self, record: logging.LogRecord) -> str:
        line = f"{self.formatTime(record)} {record.levelname} {_escaped(redacted(_original_message(record)))}"
        below = (record.exc_info and self.formatException(record.exc_info), record.stack_info)
        return line + "".join(CONTINUATION + continued(redacted(text)) for text in below if text)

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:
        return datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


class JsonLines(logging.Formatter):
    """Formats a record as JSON with `time`, `level`, `logger`, `message`, the fields in `whose`, and `error` for a traceback."""

    def __init__(self, whose: Mapping[str, str]) -> None:
        super().__init__()
        self._whose = whose

    def format(self, record: logging.LogRecord) -> str:
        shown = {
            "time": datetime.fromtimestamp(record.created, UTC),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": printable(redacted(_original_message(record)), sys.maxsize),
            **self._whose,
        }
        if record.exc_info:
            shown["error"] = printable(redacted(self.formatException(record.exc_info)), sys.maxsize)
        return visible_json(orjson.dumps(shown, option=orjson.OPT_UTC_Z).decode())


def set_up(level: str, form: str, **whose: str) -> None:
    """Sends all logs to standard error, in the format `text` or `json`.

    Records of the logger `taskquorum.say` are written at any level. The keyword arguments are added to each JSON line as fields.
    """
    handler = logging.StreamHandler(sys.stderr)
    notices = logging.StreamHandler(sys.stderr)
    as_json = form == "json"
    for one in (handler, notices):
        one.setFormatter(JsonLines(whose) if as_json else TextLines())
        one.addFilter(Repeats())
    logging.basicConfig(level=level.upper(), handlers=[handler])
    say = logging.getLogger("taskquorum.say")
    say.setLevel(logging.INFO)
    say.propagate = False
    say.handlers = [notices]
    if as_json:
        sys.excepthook = lambda kind, error, trace: logging.critical(
            "the process is exiting because of an unhandled exception", exc_info=(kind, error, trace)
        )
    threading.excepthook = _log_end_of_thread


def _log_end_of_thread(ended: threading.ExceptHookArgs) -> None:
    if ended.exc_type is not SystemExit:
        logging.error(
            "the thread %s stopped because of an unhandled exception",
            ended.thread and ended.thread.name,
            exc_info=ended.exc_value,
        )
