"""Reads what decides whether a parent has to wait for memory."""

from __future__ import annotations

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import STATUSES
from taskquorum_server._native import StateReader

Lineage = tuple[tuple[str, str], ...]
"""The creation time and id of each of a task's ancestors, starting with the job, and then those of the task itself."""


class _Retry(msgspec.Struct):
    max_attempts: int


class Parent(msgspec.Struct):
    id: str
    parent_task_id: str | None
    created_at: str
    join: dict[str, msgspec.Raw] | None
    retry: _Retry | None
    labels: msgspec.Raw


_decode = msgspec.json.Decoder(Parent).decode


def read_parent(state: StateReader, task_id: str) -> Parent | None:
    _, text = state.task(uuid_bytes(task_id), False, False)
    return None if text is None else _decode(text)


def lineage_of(state: StateReader, task_id: str) -> Lineage:
    lineage: list[tuple[str, str]] = []
    task = read_parent(state, task_id)
    while task is not None:
        lineage.append((task.created_at, task.id))
        task = read_parent(state, task.parent_task_id) if task.parent_task_id else None
    return tuple(reversed(lineage))


def status_and_epoch(state: StateReader, task_id: str) -> tuple[str, int]:
    """Returns a task's status, which is "" for an unknown task, and its epoch."""
    _, status, epoch = state.task_status(uuid_bytes(task_id))
    return STATUSES[status] if status >= 0 else "", epoch
