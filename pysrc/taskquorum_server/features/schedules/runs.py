"""Finds the latest tasks that a schedule has submitted.

A schedule's row lists its latest tasks from machine version 15 on. Older ones are found by deriving their ids from due times.
"""

from __future__ import annotations

from datetime import datetime
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec import Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import NotFoundError
from taskquorum_server._native import StateReader
from taskquorum_server.features.documents.schema import ScheduleShown
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call
from taskquorum_server.node.units import wall_us

RUNS_MAX: Final = 20


class ScheduleRun(Struct):
    """A task that a schedule submitted."""

    id: str
    status: str
    created_at: datetime
    completed_at: datetime | None = None
    error: dict[str, Any] | None = None


class ScheduleRuns(Struct):
    """A schedule's last 20 tasks, newest first, including extra runs. Deleted tasks are left out."""

    items: list[ScheduleRun]


class _Owned(Struct):
    tenant: str


def list_runs(call: Call) -> None:
    """Lists the latest tasks of a schedule."""
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    name = call.name("id")
    state = call.state

    def show() -> None:
        revision, text, _ = state.document("schedule", tenant, name)
        if text is None:
            raise NotFoundError(f"the schedule {name[:100]!r} was not found. Check the name and the tenant", field="id")
        recent = msgspec.json.decode(state.recent_runs(tenant, name)[1] or b"[]", type=list[str])
        task_ids = list(dict.fromkeys(recent + _older_task_ids(msgspec.json.decode(text, type=ScheduleShown))))
        reads.run(call, lambda: _read_runs(state, tenant, task_ids), lambda runs: call.object(ScheduleRuns(runs), revision))

    call.read(show)


def _older_task_ids(schedule: ScheduleShown) -> list[str]:
    task_ids = [schedule.last_task_id] if schedule.last_task_id else []
    if schedule.last_at is not None:
        due_times = islice(calendars.due_times_until(schedule, wall_us(schedule.last_at)), RUNS_MAX)
        task_ids += (calendars.task_id(schedule.tenant, schedule.id, due_us) for due_us in due_times)
    return task_ids


def _read_runs(state: StateReader, tenant: str, task_ids: list[str]) -> list[ScheduleRun]:
    texts = filter(None, (state.task(uuid_bytes(task_id), False, False)[1] for task_id in task_ids))
    # A client may choose its task's id, so a task with a derived id could belong to another tenant.
    own = (text for text in texts if msgspec.json.decode(text, type=_Owned).tenant == tenant)
    return [msgspec.json.decode(text, type=ScheduleRun) for text in islice(own, RUNS_MAX)]
