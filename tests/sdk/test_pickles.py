"""Tests that the SDK's objects can be pickled and copied."""

import copy
import pickle
from collections.abc import Callable
from typing import Any

import pytest

from taskquorum import Dag, Retry, Task, current, current_or_none, step
from taskquorum.testing import TaskHistory

Duplicate = Callable[[Any], Any]


class Tagged(Task):
    tag: str


def pickled(value: Any) -> Any:
    return pickle.loads(pickle.dumps(value))


pytestmark = pytest.mark.parametrize("duplicate", [pickled, copy.copy, copy.deepcopy])


def test_a_duplicate_equals_the_original(duplicate: Duplicate) -> None:
    task = Task("reply", {"text": "Hi"}, session="ann/1", retry=Retry(4))
    dag = Dag()
    dag.add(task)
    history = TaskHistory({"id": "1", "status": "completed"}, {"items": []}, keys={"stock": 3})
    for original in (task, dag, history, Retry(4), current, current_or_none, step):
        assert duplicate(original) == original


def test_a_duplicate_keeps_the_attributes_of_a_subclass(duplicate: Duplicate) -> None:
    task = Tagged("reply", session_title="Refund")
    task.tag = "urgent"
    copied = duplicate(task)
    assert (copied.session_title, copied.tag) == ("Refund", "urgent")
