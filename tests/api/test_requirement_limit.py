"""Tests the limit on the number of distinct requirements that one request can add to the scheduler."""

import json

import pytest

from taskquorum.errors import ProblemError
from taskquorum_server.features.tasks import allowance, normalize


def graph(first, count, *, are_alike=False):
    names = (f"c{first if are_alike else first + at}" for at in range(count))
    tasks = [{"task_type": "t", "requirements": {"capabilities": {name: 1}, "labels": {name: "x"}}} for name in names]
    return json.dumps({"tasks": tasks}).encode()


@pytest.fixture(autouse=True)
def low_limit(monkeypatch):
    monkeypatch.setattr(allowance, "REQUIREMENTS_MAX", 100)


def test_the_graphs_of_one_request_share_the_limit():
    within, beyond = normalize.batch([graph(0, 50), graph(50, 1)])
    assert not isinstance(within, ProblemError)
    assert (beyond.status, beyond.code, beyond.field) == (413, "payload_too_large", "/1/tasks")


def test_tasks_with_the_same_requirements_count_once():
    assert not any(isinstance(one, ProblemError) for one in normalize.batch([graph(0, 500, are_alike=True), graph(0, 50)]))
