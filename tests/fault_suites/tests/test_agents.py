"""Tests that the checks of the `agents` suite detect each kind of bug in a task's events."""

from typing import Any

import pytest

from tests.fault_suites.suite import Violation
from tests.fault_suites.suites.agents import judge_one, refused
from tests.support.cluster import Answer


def task(*events: tuple[str, int, str | None], result: object = "b", status: str = "completed") -> dict[str, Any]:
    shown = [{"type": kind, "epoch": epoch, "agent_id": agent} for kind, epoch, agent in events]
    return {"id": "t", "status": status, "result": result, "events": shown}


TAKEN_BACK = (("submitted", 0, None), ("assigned", 1, "a"), ("revoked", 2, "a"), ("assigned", 3, "b"))


def test_a_reassigned_task_that_completes_once_passes() -> None:
    judge_one(task(*TAKEN_BACK, ("completed", 3, "b")), "b")


@pytest.mark.parametrize(
    ("shown", "words"),
    [
        (task(*TAKEN_BACK, ("completed", 3, "b"), ("completed", 3, "a")), "ended 2 times"),
        (task(*TAKEN_BACK, ("completed", 3, "b"), result="a"), "was accepted"),
        (task(*TAKEN_BACK, status="running"), "is running"),
        (task(*TAKEN_BACK, ("completed", 1, "a")), "epochs fell"),
        (task(*TAKEN_BACK, ("assigned", 3, "c"), ("completed", 3, "b")), "handed over twice"),
    ],
)
def test_each_bug_is_a_violation(shown: dict[str, Any], words: str) -> None:
    with pytest.raises(Violation, match=words):
        judge_one(shown, "b")


def test_only_a_409_for_a_stale_attempt_counts_as_a_rejection() -> None:
    assert refused(Answer(409, {}, b'{"code": "stale_epoch"}'), "x") == 1
    for status, raw in ((200, b"{}"), (409, b'{"code": "stale_agent"}')):
        with pytest.raises(Violation):
            refused(Answer(status, {}, raw), "x")
