"""Computes when schedules are due and which task they submit.

A due time depends only on the schedule and the previous due time, so every leader computes the same times. The task's id is
derived from the schedule and the due time, unless that id is already taken.

Cron expressions follow Debian's cron, including its handling of daylight saving time. A job at a fixed time in the skipped hour
runs right after that hour, and a job in the repeated hour runs once. A job with `*` as its minute or hour follows the wall clock
and runs in both repeated hours.
"""

from __future__ import annotations

import itertools
import re
import uuid
from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError

from taskquorum.errors import InvalidError
from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.http import rejection_text
from taskquorum_server.http.problems import from_decode
from taskquorum_server.node.units import wall_us
from taskquorum_server.process.turns import paced

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SECOND_US: Final = 1_000_000
_LOOK_BACK_US_MAX: Final = 400 * 86_400 * _SECOND_US
_LOOK_AHEAD_YEARS: Final = 50
_WEEKDAYS: Final = ("MON", "TUE", "WED", "THU", "FRI", "SAT")
_RANGE_TO_SUNDAY: Final = re.compile(f"({'|'.join(_WEEKDAYS)})-SUN", re.IGNORECASE)
_NAMESPACE: Final = uuid.UUID("6f0f5bd2-6c0b-5d67-9c4e-2f2f2f0b6a11")
"""The UUID namespace of task ids derived from a schedule and a due time. It must never change."""
_SINGLE_USE_MEMBERS: Final = ("id", "idempotency_key", "not_before", "deadline")
"""Submit fields that are valid for only one task, and therefore not allowed in a schedule."""

_ALIASES: Final = {
    "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0", "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
}  # fmt: skip

_decode_task: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_tasks: Final = msgspec.json.Decoder(list[dict[str, msgspec.Raw]]).decode


def expression(cron: str) -> str:
    """Replaces an alias such as `@daily` by its five fields. Raises InvalidError for an alias without a calendar time."""
    text = cron.strip()
    if not text.startswith("@"):
        return text
    if text.lower() not in _ALIASES:
        raise InvalidError(f"the cron alias must be one of {', '.join(_ALIASES)}, got {text[:100]!r}", field="/cron")
    return _ALIASES[text.lower()]


def next_due_us(schedule: Schedule, after_us: int) -> int:
    """Returns the first due time after `after_us`, or 0 if there is none in the next 50 years. Times are wall-clock microseconds.

    Raises InvalidError for an invalid cron expression or an unknown time zone.
    """
    return next(due_times_after(schedule, after_us), 0)


def due_times_after(schedule: Schedule, after_us: int) -> Iterator[int]:
    """Yields the due times after `after_us`, oldest first. Raises InvalidError like `next_due_us`."""
    if schedule.every_ms is not None:
        step_us = schedule.every_ms * 1000
        return itertools.count((after_us // step_us + 1) * step_us, step_us)
    cron = schedule.cron or ""
    start = (_EPOCH + timedelta(microseconds=after_us, minutes=-1)).astimezone(zone_named(schedule.timezone))
    seconds = sorted(_parsed(cron, start).seconds)
    # cronsim applies the rules for daylight saving time only to five fields, so the seconds are added afterwards.
    fields = cron.split()[-5:]
    follows_wall_clock = fields[0].startswith("*") or fields[1].startswith("*")
    minutes = _wall_clock_minutes(" ".join(fields), start) if follows_wall_clock else _parsed(" ".join(fields), start)
    moments = (wall_us(minute) + second * _SECOND_US for minute in minutes for second in seconds)
    # When the clocks go back, an hour repeats, and the first matches may be in the past.
    return (at for at in moments if at > after_us)


def _wall_clock_minutes(cron: str, start: datetime) -> Iterator[datetime]:
    """Yields the matching minutes in the order in which the clock shows them, including some before `start` in a repeated hour.

    cronsim gets no time zone here, because it skips matches after a change of half an hour, as on Lord Howe Island.
    """
    first = start.replace(tzinfo=None) - abs(_clock_change(start))
    repeated: deque[datetime] = deque()
    for local in _parsed(cron, first):
        if local.year > start.year + _LOOK_AHEAD_YEARS:
            break
        minute = local.replace(tzinfo=start.tzinfo, fold=0)
        while repeated and repeated[0].timestamp() < minute.timestamp():
            yield repeated.popleft()
        change = _clock_change(minute)
        if change >= timedelta():
            yield minute
        if change > timedelta():
            repeated.append(minute.replace(fold=1))
    yield from repeated


def _clock_change(moment: datetime) -> timedelta:
    """Returns a positive duration if the clock shows this time twice, a negative one if it skips it, and otherwise zero."""
    return moment.replace(fold=1).astimezone(UTC) - moment.replace(fold=0).astimezone(UTC)


def is_at_most_hourly(schedule: Schedule) -> bool:
    """Returns whether the schedule has a cron expression that names a single time within the hour."""
    if schedule.cron is None:
        return False
    parsed = _parsed(schedule.cron, _EPOCH)
    return len(parsed.minutes) == len(parsed.seconds) == 1


def _parsed(cron: str, start: datetime) -> CronSim:
    try:
        return CronSim(cron, start)
    except CronSimError as error:
        raise InvalidError(f"{cron!r} is not a cron expression: {error}. {_advice(cron)}", field="/cron") from None


def _advice(cron: str) -> str:
    if found := _RANGE_TO_SUNDAY.search(cron):
        first = _WEEKDAYS.index(found[1].upper()) + 1
        return f"SUN counts as 0, so it cannot end a range. Write {first}-7 instead of {found[0]}"
    return "Use five fields (minute, hour, day, month, weekday), such as '30 2 * * *'"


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
    while not 0 < (found := next_due_us(schedule, until_us - gap_us)) <= until_us:
        if gap_us > _LOOK_BACK_US_MAX:
            return None
        gap_us *= 4
    while 0 < (following := next_due_us(schedule, found)) <= until_us:
        middle = (following + until_us) // 2
        if 0 < (later := next_due_us(schedule, middle)) <= until_us:
            found = later
        else:
            found = following
            until_us = middle
    return found


def task_id(tenant: str, name: str, due_us: int) -> str:
    """Returns the UUIDv5 of the task that a schedule submits at a due time."""
    return str(uuid.uuid5(_NAMESPACE, f"{tenant}/{name}/{due_us}"))


def task_body(schedule: Schedule, tenant: str, own_id: str | None) -> bytes:
    """Returns the submit body for one run of a schedule. Raises InvalidError for a field that is valid for only one task."""
    try:
        task: dict[str, Any] = _decode_task(schedule.task)
        children = _decode_tasks(task["tasks"]) if "tasks" in task else []
    except msgspec.DecodeError as error:
        raise from_decode(error, "/task") from error
    for position, item in enumerate(paced([task, *children]), -1):
        forbidden = next((name for name in _SINGLE_USE_MEMBERS if name in item), None)
        if forbidden is not None:
            at = "" if position < 0 else f"/tasks/{position}"
            raise InvalidError(
                f"a schedule's task cannot set {forbidden}, because the value would be valid for the first run only. "
                "Remove the field",
                field=f"/task{at}/{forbidden}",
            )
    if "dependencies" in task:
        raise InvalidError(
            "a schedule's task cannot have dependencies. Remove the field, or schedule a graph that contains them",
            field="/task/dependencies",
        )
    if "session" in task:
        raise InvalidError(rejection_text.of_reason("scheduled_turn", ()), field="/task/session")
    task.setdefault("tenant", tenant)
    if own_id is not None:
        task["id"] = own_id
    return msgspec.json.encode(task)


def zone_named(name: str) -> ZoneInfo:
    """Returns a time zone. Raises InvalidError if it is unknown."""
    try:
        return ZoneInfo(name)
    except KeyError, ValueError, OSError:
        raise InvalidError(
            f"timezone must be an IANA time zone name such as Europe/Berlin, got {name!r}", field="/timezone"
        ) from None
