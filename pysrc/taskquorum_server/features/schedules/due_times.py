"""Due times in the replicated state, and the correction of those that were computed while the clock was ahead.

What always holds: a due time is moved back only if the schedule has an earlier one that was not fired, and if the clocks of the
other nodes agree with this one: else this clock may be the wrong one.
"""

from __future__ import annotations

from datetime import datetime
from typing import Final

import msgspec

from taskquorum.errors import ProblemError
from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.features.schedules import calendars
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.protocol import Native
from taskquorum_server.node.units import wall_us

SCHEDULES_MAX: Final = 10_000
"""All there can be (`machine::limits::DOCUMENTS_MAX`)."""
CLOCK_AHEAD_US: Final = 60_000_000
"""A last due time that is less far in the future was fired by a slightly fast clock, and counts as fired."""
CLOCK_SKEW_MAX_US: Final = 10_000_000
"""Clocks that are further apart than this do not agree."""
_NO_LIMIT_US: Final = 1 << 62


class Due(msgspec.Struct):
    """A schedule with its next due time."""

    tenant: str
    name: str
    revision: int
    due_us: int
    schedule: Schedule


class _Stored(msgspec.Struct):
    last_at: datetime | None = None
    last_error: str | None = None


class _Member(msgspec.Struct):
    clock_skew_us: int | None = None


class _Cluster(msgspec.Struct):
    nodes: list[_Member] = []


decode: Final = msgspec.json.Decoder(list[Due]).decode


def correct_due_times(native: Native, now_us: int) -> list[cmd.FireSchedule]:
    """Commands that reset the next due times of schedules by the current clock. Takes up to a second: not for the loop's
    thread."""
    corrections: list[cmd.FireSchedule] = []
    for item in decode(native.due_schedules(_NO_LIMIT_US, SCHEDULES_MAX)[0]):
        if item.due_us <= now_us:
            continue
        try:
            correct_us = calendars.next_due_us(item.schedule, now_us)
            if 0 < correct_us < item.due_us:
                correct_us = calendars.next_due_us(item.schedule, max(now_us, _last_fired_us(native, item, now_us)))
        except ProblemError:  # `ScheduleRunner` reports it when the schedule is due.
            continue
        if 0 < correct_us < item.due_us:
            corrections.append(
                cmd.FireSchedule(item.tenant, item.name, item.revision, item.due_us, correct_us, item.schedule.overlap)
            )
    return corrections if corrections and _clock_agrees(native) else []


def last_error(native: Native, tenant: str, name: str) -> tuple[int, str]:
    """Why a schedule submitted nothing when it was due last, or ""; with the revision of the schedule."""
    _, text, revision = native.document("schedule", tenant, name)
    return revision, (msgspec.json.decode(text, type=_Stored).last_error or "") if text is not None else ""


def failing_schedules(native: Native) -> list[tuple[str, str]]:
    """Tenant and name of each schedule with an error. As slow as `correct_due_times`."""
    keys = [(item.tenant, item.name) for item in decode(native.due_schedules(_NO_LIMIT_US, SCHEDULES_MAX)[0])]
    return [key for key in keys if last_error(native, *key)[1]]


def _last_fired_us(native: Native, item: Due, now_us: int) -> int:
    """The last due time, unless it has not come yet."""
    _, text, _ = native.document("schedule", item.tenant, item.name)
    last_at = msgspec.json.decode(text, type=_Stored).last_at if text is not None else None
    last_us = 0 if last_at is None else wall_us(last_at)
    return last_us if last_us <= now_us + CLOCK_AHEAD_US else 0


def _clock_agrees(native: Native) -> bool:
    """Whether at least half of the clocks of other nodes that are known are close to this node's."""
    skews = [node.clock_skew_us for node in msgspec.json.decode(native.status(), type=_Cluster).nodes]
    others = [abs(skew) <= CLOCK_SKEW_MAX_US for skew in skews if skew is not None]
    return 2 * sum(others) >= len(others)
