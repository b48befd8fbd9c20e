"""Finds the latest tasks that a schedule has submitted.

The state keeps only a schedule's last task. The earlier ones are found by deriving their ids from the earlier due times.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec import Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import NotFoundError
from taskquorum_server._native import StateReader
from taskquorum_server.features.documents.schema import Schedule, ScheduleShown
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call
from taskquorum_server.node.units import wall_us

DUE_TIMES_MAX: Final = 20
"""Number of a schedule's latest due times that are examined."""
_SECOND_US: Final = 1_000_000
_LOOK_BACK_US_MAX: Final = 400 * 86_400 * _SECOND_US


class ScheduleRun(Struct):
    """A task that a schedule submitted."""

    id: str
    status: str
    created_at: datetime
    completed_at: datetime | None = None
    error: dict[str, Any] | None = None


class ScheduleRuns(Struct):
    """The tasks of a schedule's last 20 due times, newest first. Skipped runs and deleted tasks are left out."""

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
        task_ids = _task_ids(msgspec.json.decode(text, type=ScheduleShown))
        reads.run(call, lambda: _read_runs(state, tenant, task_ids), lambda runs: call.object(ScheduleRuns(runs), revision))

    call.read(show)


def _task_ids(schedule: ScheduleShown) -> list[str]:
    task_ids = [schedule.last_task_id] if schedule.last_task_id else []
    if schedule.last_at is not None:
        due_times = islice(due_times_until(schedule, wall_us(schedule.last_at)), DUE_TIMES_MAX)
        task_ids += (calendars.task_id(schedule.tenant, schedule.id, due_us) for due_us in due_times)
    return list(dict.fromkeys(task_ids))


def _read_runs(state: StateReader, tenant: str, task_ids: list[str]) -> list[ScheduleRun]:
    texts = filter(None, (state.task(uuid_bytes(task_id), False, False)[1] for task_id in task_ids))
    # A client may choose its task's id, so a task with a derived id could belong to another tenant.
    own = (text for text in texts if msgspec.json.decode(text, type=_Owned).tenant == tenant)
    return [msgspec.json.decode(text, type=ScheduleRun) for text in own]


def due_times_until(schedule: Schedule, until_us: int) -> Iterator[int]:
    """Yields the due times up to and including `until_us`, newest first. It stops at a gap of more than 400 days."""
    if schedule.every_ms is not None:
        step_us = schedule.every_ms * 1000
        yield from range(until_us // step_us * step_us, 0, -step_us)
        return
    gap_us = _SECOND_US
    while (due_us := _latest_due_us(schedule, until_us, gap_us)) is not None:
        yield due_us
        gap_us = max(until_us - due_us + _SECOND_US, _SECOND_US)
        until_us = due_us - 1


def _latest_due_us(schedule: Schedule, until_us: int, gap_us: int) -> int | None:
    """Searches with `next_due_us`, so that daylight saving time is handled as when the schedule fired. `gap_us` is a guess."""
    while not 0 < (found := calendars.next_due_us(schedule, until_us - gap_us)) <= until_us:
        if gap_us > _LOOK_BACK_US_MAX:
            return None
        gap_us *= 4
    while 0 < (following := calendars.next_due_us(schedule, found)) <= until_us:
        middle = (following + until_us) // 2
        if 0 < (later := calendars.next_due_us(schedule, middle)) <= until_us:
            found = later
        else:
            found = following
            until_us = middle
    return found
