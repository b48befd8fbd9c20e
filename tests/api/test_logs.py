"""Tests the text and JSON log formats, the suppression of repeated messages, and the redaction of secrets."""

import io
import json
import logging
import sys
from collections.abc import Callable, Iterator

import pytest

from taskquorum.common import logs


@pytest.fixture
def set_up(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str, str], io.StringIO]]:
    """Provides a function that configures logging and returns the captured output. Restores the root logger afterwards."""
    root, stream = logging.getLogger(), io.StringIO()
    level = root.level

    def prepare(level: str, form: str) -> io.StringIO:
        for owner, name, value in ((sys, "stderr", stream), (sys, "excepthook", sys.excepthook), (root, "handlers", [])):
            monkeypatch.setattr(owner, name, value)
        logs.set_up(level, form, node_id="node-1")
        return stream

    yield prepare
    root.setLevel(level)


def test_a_message_with_invalid_unicode_is_still_logged(set_up: Callable[[str, str], io.StringIO]) -> None:
    written = set_up("warning", "json")
    logging.getLogger("taskquorum.test").warning("reading %s", "a\udcff", exc_info=OSError("b\udcff"))
    line = json.loads(written.getvalue())
    assert (line["message"], line["error"]) == ("reading a\\udcff", "OSError: b\\udcff")


def test_the_json_format_writes_one_object_per_line(set_up: Callable[[str, str], io.StringIO]) -> None:
    written = set_up("warning", "json")
    log = logging.getLogger("taskquorum.test")
    log.info("not asked for")
    log.warning("two\nlines for %s", "x")
    try:
        raise ValueError("password=hunter2")
    except ValueError:
        log.exception("failed")
    logging.getLogger("taskquorum.say").info("node-1 says this at any level")
    first, second, third = [json.loads(line) for line in written.getvalue().splitlines()]
    assert (first["message"], first["level"], first["logger"]) == ("two\nlines for x", "warning", "taskquorum.test")
    assert first["node_id"] == "node-1" and first["time"].endswith("Z")
    assert "ValueError" in second["error"] and "hunter2" not in written.getvalue()
    assert third["message"] == "node-1 says this at any level"


def test_the_text_format_shows_time_level_and_message(set_up: Callable[[str, str], io.StringIO]) -> None:
    written = set_up("info", "text")
    logging.getLogger("taskquorum.test").info("hello")
    logging.getLogger("taskquorum.say").error("node-1: the disk is gone")
    first, second = written.getvalue().splitlines()
    assert first.endswith("Z INFO hello") and second.endswith("Z ERROR node-1: the disk is gone")


def test_a_repeated_message_is_logged_at_increasing_intervals() -> None:
    """A message repeated every second for an hour produces six lines with repeat counts. Other messages are not delayed."""
    now = 0.0
    repeats, written = logs.Repeats(lambda: now), []
    for second in range(3_601):
        now = float(second)
        record = logging.LogRecord("x", logging.WARNING, "", 0, "%s is down", ("a",), None)
        if repeats.filter(record):
            written.append((second, record.getMessage()))
    assert [at for at, _ in written] == [0, 60, 180, 420, 900, 1_860]
    assert (written[0][1], written[1][1]) == ("a is down", "a is down (59 more times since it was last written)")
    assert repeats.filter(logging.LogRecord("x", logging.WARNING, "", 0, "b is down", (), None))


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        ("Authorization: Bearer tq_0123456789abcdef", "Authorization: Bearer ***"),
        ("postgres://me:pa55@db/x cannot be reached", "postgres://me:***@db/x cannot be reached"),
        ('{"alert_secret": "s3cret", "node": 1}', '{"alert_secret": "***", "node": 1}'),
        ("GET /watch?token=abc&x=1", "GET /watch?token=***&x=1"),
        ("the fencing token 17 is old", "the fencing token 17 is old"),
    ],
)
def test_secrets_are_redacted(text: str, kept: str) -> None:
    assert logs.redacted(text) == kept
