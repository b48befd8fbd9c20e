"""Checks that the SDK distinguishes a value that was given from an equal default."""

import copy
import pickle
from dataclasses import replace

import msgspec

from taskquorum import Dag, Retry, Task
from taskquorum.agent.step_inputs.fingerprint import Inputs
from taskquorum.common.json_values import encode


def test_a_priority_of_zero_is_sent_only_if_it_was_given() -> None:
    assert Task("t", priority=0).to_wire() == {"task_type": "t", "priority": 0}
    task = Task("t", name="a")
    for same in (task, replace(task), copy.deepcopy(task), pickle.loads(pickle.dumps(task))):
        assert same.priority == 0 and same.to_wire() == {"task_type": "t", "name": "a"}
    task.priority = 0
    assert task.to_wire()["priority"] == 0


def test_the_default_priority_is_recorded_as_a_plain_zero() -> None:
    assert encode(Task("t"), "task") == encode(Task("t", priority=0), "task")
    assert msgspec.json.encode(Task("t")) == msgspec.json.encode(Task("t", priority=0))
    assert repr(Task("t")) == repr(Task("t", priority=0))
    for data in (1, 1 << 70):  # The second value takes the path for inputs that JSON cannot represent.
        assert Inputs([Task("t", data)]).fingerprint == Inputs([Task("t", data, priority=0)]).fingerprint


def test_a_count_without_a_join_policy_is_sent_for_the_server_to_refuse() -> None:
    assert Dag(count=2).to_wire()["join"] == {"count": 2}


def test_only_a_given_maximum_shortens_the_first_backoff_of_a_step() -> None:
    assert [Retry(backoff_s=600).pause_s(failures) for failures in (1, 2)] == [600, 600]
    assert [Retry(backoff_s=40).pause_s(failures) for failures in (1, 2)] == [40, 60]
    assert replace(Retry(), backoff_s=600).pause_s(1) == 600
    assert Retry(backoff_s=600, max_backoff_s=60).pause_s(1) == 60


def test_the_default_maximum_is_fingerprinted_as_a_plain_number() -> None:
    assert Inputs([Retry(backoff_s=600)]).fingerprint == Inputs([Retry(backoff_s=600, max_backoff_s=60.0)]).fingerprint
