"""Reads schedules' due times from the replicated state, and corrects times that were computed while the clock was ahead.

A schedule's next due time is only moved earlier if, by the current clock, it should run before then and has not already done so.
The other nodes' clocks must also agree with this node's, because otherwise this node's clock may be the wrong one.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Final

import msgspec

from taskquorum.errors import ProblemError
from taskquorum_server._native import StateReader
from taskquorum_server.features.documents.schema import Schedule, ScheduleShown
from taskquorum_server.features.schedules import calendars
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.units import wall_us

SCHEDULES_MAX: Final = 44_000
"""Maximum number of schedules in a cluster. It is four times the default limit per tenant, plus a reserve for small tenants."""
CLOCK_AHEAD_US: Final = 60_000_000
"""A schedule's last run can appear to be in the future if the previous leader's clock was fast. Up to this far ahead, the run
still counts as done and is not repeated.
"""
CLOCK_SKEW_MAX_US: Final = 10_000_000
"""Maximum difference between two nodes' clocks for them to count as agreeing."""
_NO_LIMIT_US: Final = 1 << 62


class Due(msgspec.Struct):
    """A schedule with its next due time."""

    tenant: str
    name: str
    revision: int
    due_us: int
    schedule: Schedule
    owed_us: list[int] = []


class _Listed(msgspec.Struct):
    tenant: str
    name: str
    revision: int
    due_us: int
    schedule: Schedule | None = None
    """None for a large schedule, which is listed without its content and must be read separately."""
    owed_us: list[int] = []


class _Stored(msgspec.Struct):
    last_at: datetime | None = None
    last_error: str | None = None


class _Member(msgspec.Struct):
    clock_skew_us: int | None = None


class _Cluster(msgspec.Struct):
    nodes: list[_Member] = []


_decode_list: Final = msgspec.json.Decoder(list[_Listed]).decode
_decode_schedule: Final = msgspec.json.Decoder(ScheduleShown).decode


def read_listed(native: StateReader, text: bytes) -> Iterator[Due]:
    """Yields the schedules in a list from `due_schedules`. A large schedule is read only when the iteration reaches it."""
    for item in _decode_list(text):
        schedule = item.schedule
        if schedule is None:
            _, stored, _ = native.document("schedule", item.tenant, item.name)
            if stored is None:
                continue
            schedule = _decode_schedule(stored)
        yield Due(item.tenant, item.name, item.revision, item.due_us, schedule, item.owed_us)


def due_until(native: StateReader, until_us: int) -> Iterator[Due]:
    """Yields all schedules that are due at that time."""
    return read_listed(native, native.due_schedules(until_us, SCHEDULES_MAX)[0])


def correct_due_times(native: StateReader, now_us: int) -> list[cmd.FireSchedule]:
    """Returns commands that recompute the schedules' next due times from the current clock.

    This can take up to a second, so do not call it on the event loop's thread.
    """
    corrections: list[cmd.FireSchedule] = []
    for item in due_until(native, _NO_LIMIT_US):
        if item.due_us <= now_us:
            continue
        try:
            correct_us = calendars.next_due_us(item.schedule, now_us)
            if 0 < correct_us < item.due_us:
                correct_us = calendars.next_due_us(item.schedule, max(now_us, _last_fired_us(native, item, now_us)))
        except ProblemError:  # `ScheduleRunner` reports the error when the schedule is due.
            continue
        if 0 < correct_us < item.due_us:
            corrections.append(cmd.FireSchedule(item.tenant, item.name, item.revision, item.due_us, correct_us))
    return corrections if corrections and _clock_agrees(native) else []


def last_error(native: StateReader, tenant: str, name: str) -> tuple[int, str]:
    """Returns a schedule's revision and the reason why its last run submitted no task, which is "" if there was no error."""
    _, text, revision = native.document("schedule", tenant, name)
    return revision, (msgspec.json.decode(text, type=_Stored).last_error or "") if text is not None else ""


def failing_schedules(native: StateReader) -> list[tuple[str, str]]:
    """Returns the tenant and name of each schedule whose last run failed. This can take up to a second."""
    keys = [(item.tenant, item.name) for item in _decode_list(native.due_schedules(_NO_LIMIT_US, SCHEDULES_MAX)[0])]
    return [key for key in keys if last_error(native, *key)[1]]


def _last_fired_us(native: StateReader, item: Due, now_us: int) -> int:
    """Returns the time of the schedule's last run, or 0 if there was none or it lies more than CLOCK_AHEAD_US in the future."""
    _, text, _ = native.document("schedule", item.tenant, item.name)
    last_at = msgspec.json.decode(text, type=_Stored).last_at if text is not None else None
    last_us = 0 if last_at is None else wall_us(last_at)
    return last_us if last_us <= now_us + CLOCK_AHEAD_US else 0


def _clock_agrees(native: StateReader) -> bool:
    """Returns whether at least half of the other nodes with a known clock skew are close to this node's clock."""
    skews = [node.clock_skew_us for node in msgspec.json.decode(native.status(), type=_Cluster).nodes]
    others = [abs(skew) <= CLOCK_SKEW_MAX_US for skew in skews if skew is not None]
    return 2 * sum(others) >= len(others)
