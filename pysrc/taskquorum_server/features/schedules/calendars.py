"""When schedules are due, and what they submit.

What always holds: a due time depends only on the schedule and the previous due time, so every leader computes the same ones; the
task's id depends on schedule and due time, unless that id is taken.

Cron expressions are those of Debian's cron, its treatment of daylight saving included: a job at a fixed time that falls into the
skipped hour runs right after it, one in the repeated hour runs once; with `*` as minute or hour it follows the wall clock, in
both repeated hours.
"""

from __future__ import annotations

import uuid
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError

from taskquorum.errors import InvalidError
from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.http.problems import from_decode
from taskquorum_server.node.units import wall_us

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NAMESPACE: Final = uuid.UUID("6f0f5bd2-6c0b-5d67-9c4e-2f2f2f0b6a11")
"""Of ids made from a schedule and a due time; it never changes."""
_SINGLE_USE_MEMBERS: Final = ("id", "idempotency_key", "not_before", "deadline")
"""Members of a submit that can hold for one task only."""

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
        raise InvalidError(f"{text[:100]!r} is none of {', '.join(_ALIASES)}", field="/cron")
    return _ALIASES[text.lower()]


def next_due_us(schedule: Schedule, after_us: int) -> int:
    """The first due time after a moment, both in microseconds of wall time; 0 when there is none in the next 50 years.

    Raises InvalidError for an invalid expression or an unknown time zone.
    """
    if schedule.every_ms is not None:
        step = schedule.every_ms * 1000
        return (after_us // step + 1) * step
    try:
        zone = ZoneInfo(schedule.timezone)
    except (KeyError, ValueError, OSError):
        raise InvalidError("not a time zone of the IANA database", field="/timezone") from None
    after = (_EPOCH + timedelta(microseconds=after_us)).astimezone(zone)
    try:
        # In a repeated hour the first time found can be the one that has passed.
        moments = (wall_us(moment) for moment in CronSim(schedule.cron or "", after))
        return next((at for at in moments if at > after_us), 0)
    except CronSimError as error:
        raise InvalidError(f"not a cron expression: {error}", field="/cron") from None


def task_id(tenant: str, name: str, due_us: int) -> str:
    """The id of the task that a schedule submits at a due time: a UUIDv5."""
    return str(uuid.uuid5(_NAMESPACE, f"{tenant}/{name}/{due_us}"))


def task_body(schedule: Schedule, tenant: str, own_id: str | None) -> bytes:
    """The submit's body of one firing. Raises InvalidError for a member that can hold for one task only."""
    try:
        task: dict[str, Any] = _decode_task(schedule.task)
        children = _decode_tasks(task["tasks"]) if "tasks" in task else []
    except msgspec.DecodeError as error:
        raise from_decode(error, "/task") from error
    for at, item in (("", task), *((f"/tasks/{position}", child) for position, child in enumerate(children))):
        forbidden = next((name for name in _SINGLE_USE_MEMBERS if name in item), None)
        if forbidden is not None:
            raise InvalidError("it would hold for the first firing only", field=f"/task{at}/{forbidden}")
    if "dependencies" in task:
        raise InvalidError("a schedule's task waits for nothing but its time", field="/task/dependencies")
    task.setdefault("tenant", tenant)
    if own_id is not None:
        task["id"] = own_id
    return msgspec.json.encode(task)
