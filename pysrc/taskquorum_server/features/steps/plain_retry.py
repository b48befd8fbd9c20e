"""Predicts what a retry without a step does to a completed or cancelled task.

The rules are those of `rust/machine/src/steps/tolerated_failures.rs`.
"""

from __future__ import annotations

from itertools import takewhile
from typing import NamedTuple

import msgspec

from taskquorum.common import rewind
from taskquorum.common.ids import uuid_bytes
from taskquorum_server._native import StateReader
from taskquorum_server.features.tasks.answers import JoinState


class PlainRetry(NamedTuple):
    """The facts that decide a retry without a step."""

    tolerated: tuple[rewind.EntryId, ...] = ()
    """The calls of a completed task whose failed children run again."""
    has_failed_options: bool = False
    """Whether the task has completed without some of the optional tasks that it added."""
    cleanup_step: str | None = None
    """The name of the first step that ran after the task's cancellation."""
    starts_anew: bool = False
    """Whether the task has `reuse` and has done nothing but compute. A completed one, or a fork, then keeps no step."""


class _Event(msgspec.Struct):
    type: str
    revision: int
    reason: str | None


class _Task(msgspec.Struct):
    status: str
    attempts: int
    parent_task_id: str | None
    join: JoinState | None = None
    events: list[_Event] = []

    @property
    def has_failed_options(self) -> bool:
        join = self.join
        return self.status == "completed" and join is not None and join.policy == "all" and join.completed < join.children


def predict(state: StateReader, task_id: str, rows: rewind.Rows, *, is_fork: bool) -> PlainRetry:
    task = _read(state, task_id, with_events=True)
    if task is not None and (is_fork or task.status == "completed") and _is_qualified(state, task_id):
        return PlainRetry(starts_anew=True)
    if task is not None and task.status == "completed":
        tolerated = tuple(entry for entry in rows if _has_failures(state, rows, entry))
        return PlainRetry(tolerated, task.has_failed_options)
    if task is not None and task.status == "cancelled" and not _is_in_ended_graph(state, task):
        return PlainRetry(cleanup_step=_cleanup_step(task, rows))
    return PlainRetry()


def _is_qualified(state: StateReader, task_id: str) -> bool:
    reuse = msgspec.json.decode(state.task_placement(uuid_bytes(task_id))[1] or b"{}").get("reuse")
    return reuse is not None and reuse["version"] is not None and reuse["no_source"] is None


def _has_failures(state: StateReader, rows: rewind.Rows, entry: rewind.EntryId) -> bool:
    row = rows[entry]
    if row["status"] != "completed" or not rewind.is_awaited(row):
        return rewind.is_failed_child(row)
    child = _read(state, row.get("child_id"))
    return child is not None and child.attempts == 0 and child.has_failed_options


def _is_in_ended_graph(state: StateReader, task: _Task) -> bool:
    """A retry of such a task resumes the whole graph, whatever the task did after its cancellation."""
    parent = _read(state, task.parent_task_id)
    return parent is not None and parent.join is not None and parent.status in ("failed", "cancelled", "skipped")


def _cleanup_step(task: _Task, rows: rewind.Rows) -> str | None:
    since_retry = takewhile(lambda event: event.type != "retried", reversed(task.events))
    revisions = [event.revision for event in since_retry if event.type == "cancelling" or event.reason == "cancelled"]
    if not revisions:
        return None
    cancelled_at = min(revisions)
    return next((row["name"] for row in rows.values() if row["revision"] > cancelled_at and rewind.has_run_work(row)), None)


def _read(state: StateReader, task_id: str | None, *, with_events: bool = False) -> _Task | None:
    text = None if task_id is None else state.task(uuid_bytes(task_id), False, with_events)[1]
    return None if text is None else msgspec.json.decode(text, type=_Task)
