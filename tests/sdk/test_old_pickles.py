"""Tests that pickles from release 0.6.0 still find the public names that have moved."""

import pickle

import pytest

import taskquorum


@pytest.mark.parametrize("name", ["current", "current_or_none", "step"])
def test_a_pickled_function_loads(name):
    assert pickle.loads(f"ctaskquorum.agent.steps.decorator\n{name}\n.".encode()) is getattr(taskquorum, name)


def test_a_pickled_retry_loads():
    retry = taskquorum.Retry(4)
    old = pickle.dumps(retry, protocol=2).replace(b"agent.retry", b"agent.steps.retry")
    assert b"agent.steps.retry" in old
    assert pickle.loads(old) == retry
