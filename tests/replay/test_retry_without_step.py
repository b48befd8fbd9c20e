"""Tests that the in-memory task retries completed and cancelled tasks as a cluster does."""

import pytest

from taskquorum import ConflictError
from taskquorum.testing.memory_task import MemoryTask


def running_task():
    task = MemoryTask(lambda: 0.0, "task")
    task.assign()
    return task


def post(task, route, **body):
    return task.request("POST", f"/tasks/task/{route}", {"epoch": task.store.epoch, "generation": task.store.generation, **body})


def record(task, name):
    step = {"name": name, "kind": "step", "called_after": task.store.last_number, "status": "completed", "result": None}
    post(task, "steps", steps=[step])


def statuses(task):
    return {row["name"]: row["status"] for row in task.store.rows.values()}


def test_a_completed_task_calls_its_failed_children_again():
    task = running_task()
    record(task, "before")
    calls = [{"name": name, "kind": "child", "called_after": 1, "task": {"task_type": name}} for name in ("a", "b", "c")]
    post(task, "steps/call", calls=calls)
    for name in ("a", "c"):
        task.store.end_call((name, "", 0), {"status": "failed", "error": {"code": "broken", "message": ""}})
    task.store.end_call(("b", "", 0), {"status": "completed", "result": None})
    record(task, "after")
    task.complete()
    assert post(task, "retry")["status"] == "ready"
    assert statuses(task) == {"before": "completed", "a": "open", "b": "completed", "c": "open"}
    task.complete()
    with pytest.raises(ConflictError, match="the task is completed"):
        post(task, "retry")


@pytest.mark.parametrize("cleans_up", [False, True])
def test_a_cancelled_task_resumes_unless_it_has_cleaned_up(cleans_up):
    task = running_task()
    record(task, "reserve")
    post(task, "cancel")
    if cleans_up:
        record(task, "release")
    task.fail({"code": "cancelled"})
    if cleans_up:
        with pytest.raises(ConflictError, match="'release' ran after its cancellation"):
            post(task, "retry")
    else:
        assert post(task, "retry")["status"] == "ready"
        assert statuses(task) == {"reserve": "completed"}
