"""Tests that the checker can read recorded histories, and that responses are mapped to the correct outcomes."""

from pathlib import Path

import pytest

from tests.fault_suites.asking import Answer
from tests.fault_suites.history import History, check, checker, now_us
from tests.fault_suites.suite import Skip, Violation


@pytest.mark.parametrize(
    ("status", "body", "outcome"),
    [
        (0, None, "unknown"),
        (503, {"code": "outcome_unknown"}, "unknown"),
        (503, {"code": "no_leader"}, "none"),
        (429, {"code": "busy"}, "none"),
        (200, {}, "answered"),
        (404, {"code": "not_found"}, "answered"),
        (409, {"code": "stale_epoch"}, "answered"),
        (412, {"code": "precondition_failed"}, "answered"),
    ],
)
def test_responses_map_to_outcomes(status: int, body: object, outcome: str) -> None:
    assert Answer(status, body, 0, 1, "node-1").outcome == outcome


@pytest.mark.parametrize("status", [400, 422, 500])
def test_an_unexpected_status_raises(status: int) -> None:
    with pytest.raises(AssertionError):
        assert Answer(status, {"code": "x"}, 0, 1, "node-1").outcome


@pytest.fixture
def recorded(tmp_path: Path) -> Path:
    try:
        checker()
    except Skip as skip:
        pytest.skip(str(skip))
    return tmp_path / "history.jsonl"


def write(path: Path, seen: int) -> None:
    """Writes a history with a put of 1, a put of 2 whose outcome is unknown, and a read that returns `seen`."""
    with History(path) as history:
        process, key = history.process(), ("key", "k")
        shown = {"ok": True, "key": {"revision": 5, "version": 1}}
        history.add(process, now_us(), key, "put", {"value": 1}, "answered", shown, "node-1")
        history.add(history.process(), now_us(), key, "put", {"value": 2}, "unknown", None, "node-2")
        shown = {"ok": True, "key": {"value": seen, "revision": 4 + seen, "version": seen}}
        history.add(process, now_us() + 10, key, "get", None, "answered", shown, "node-3", now_us() + 20)
        assert (history.operations, history.unknown) == (3, 1)


@pytest.mark.parametrize("seen", [1, 2])
def test_a_write_with_an_unknown_outcome_may_or_may_not_be_visible(recorded: Path, seen: int) -> None:
    write(recorded, seen)
    assert "linearizable (3 operations" in check(recorded)


def test_reading_a_value_that_was_never_written_is_a_violation(recorded: Path) -> None:
    write(recorded, 3)
    with pytest.raises(Violation, match="line 3"):
        check(recorded)


def test_an_unreadable_history_is_an_error_not_a_violation(recorded: Path) -> None:
    recorded.write_text("{}\n")
    with pytest.raises(RuntimeError, match="line 1"):
        check(recorded)
