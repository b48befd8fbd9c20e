"""Decides which of a schedule's past due times still get a run. Times are wall-clock microseconds."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice, takewhile
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET

from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.features.schedules import calendars

OWED_MAX: Final = 10
"""The number of runs that a cron schedule can owe if it is due hourly or less often. Any other schedule owes one."""
COUNTED_MAX: Final = 1_000
"""At most this many due times of a cron schedule are counted at once, because each takes time to compute."""
LATE_MS: Final = 10_000
"""A run that is less than this late is always started, whatever its `catch_up_ms`, because a leader change can take that long."""
ALWAYS_SENT: Final = ("skip", 60_000)
"""The `overlap` and `catch_up_ms` that release 0.8.0 has stored for a schedule without options."""


class Missed(NamedTuple):
    total: int
    newest: list[int]
    """The newest due times, oldest first."""


class Debt(NamedTuple):
    owed_us: list[int]
    """The due times that get a run, oldest first."""
    dropped: int
    next_us: int


def chosen_options(schedule: Schedule) -> Schedule:
    """Returns the schedule with only those options that its author has chosen."""
    if (schedule.overlap, schedule.catch_up_ms) == ALWAYS_SENT:
        return msgspec.structs.replace(schedule, overlap=UNSET, catch_up_ms=UNSET)
    return schedule


def missed(schedule: Schedule, due_us: int, until_us: int, newest_max: int) -> Missed:
    """Returns the due times from `due_us`, which is one of them or 0 for none, up to and including `until_us`."""
    if not 0 < due_us <= until_us:
        return Missed(0, [])
    if schedule.every_ms is not None:
        times = range(due_us, until_us + 1, schedule.every_ms * 1000)
        return Missed(len(times), list(times[-newest_max:]))
    later = takewhile(lambda at: at <= until_us, calendars.due_times_after(schedule, due_us))
    counted = [due_us, *islice(later, COUNTED_MAX - 1)]
    if len(counted) < COUNTED_MAX:
        return Missed(len(counted), counted[-newest_max:])
    return Missed(COUNTED_MAX, sorted(islice(calendars.due_times_until(schedule, until_us), newest_max)))


def debt(schedule: Schedule, owed_us: Sequence[int], due_us: int, now_us: int) -> Debt:
    """Adds the due times from `due_us` until now to those that the schedule owes, and drops the oldest if there are too many."""
    owed_max = _owed_max(schedule)
    new = missed(schedule, due_us, now_us, owed_max)
    earliest_us = _earliest_us(schedule, now_us)
    # A time in the future is left from a clock that was ahead. It becomes due again.
    earlier = [at for at in owed_us if at <= now_us]
    kept = [at for at in (*earlier, *new.newest) if at >= earliest_us][-owed_max:]
    next_us = calendars.next_due_us(schedule, now_us) if new.total else due_us
    return Debt(kept, len(earlier) + new.total - len(kept), next_us)


def next_run(schedule: Schedule, due_us: int, now_us: int) -> Debt:
    """Works like `debt` for a schedule with `overlap`, which handles one due time at a time and keeps none."""
    if schedule.catch_up_ms is UNSET:
        newest = missed(schedule, due_us, now_us, _owed_max(schedule) if schedule.overlap == "queue" else 1).newest
        earliest_us = min(newest[0], now_us - ALWAYS_SENT[1] * 1000)
    else:
        earliest_us = _earliest_us(schedule, now_us)
    if due_us >= earliest_us:
        return Debt([due_us], 0, calendars.next_due_us(schedule, due_us))
    return Debt([], missed(schedule, due_us, earliest_us - 1, 1).total, calendars.next_due_us(schedule, earliest_us - 1))


def _owed_max(schedule: Schedule) -> int:
    return OWED_MAX if calendars.is_at_most_hourly(schedule) else 1


def _earliest_us(schedule: Schedule, now_us: int) -> int:
    return 0 if schedule.catch_up_ms is UNSET else now_us - max(schedule.catch_up_ms, LATE_MS) * 1000
