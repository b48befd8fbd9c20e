"""Tests the calculations behind a schedule's latest runs and today's totals."""

from datetime import UTC, datetime
from itertools import islice

import pytest
from msgspec import Raw

from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.features.schedules.calendars import due_times_until, next_due_us
from taskquorum_server.features.usage.counts import Day, TypeCounts
from taskquorum_server.features.usage.today import DAY_S, summarize


@pytest.mark.parametrize("cron", ["* * * * * *", "30 2 * * *", "*/20 1-3 * * *", "0 9 * * 1-5", "0 0 1 1 *", "*/10 0 0 * * *"])
@pytest.mark.parametrize("start", ["2026-03-28T23:00:00", "2026-10-24T23:00:00"])
def test_going_back_finds_the_same_due_times_as_going_forward(cron: str, start: str) -> None:
    """Both starts are shortly before the clocks change in Berlin."""
    schedule = Schedule(Raw(b"{}"), cron=cron, timezone="Europe/Berlin")
    due_times = [next_due_us(schedule, int(datetime.fromisoformat(start).replace(tzinfo=UTC).timestamp()) * 1_000_000)]
    while len(due_times) < 15:
        due_times.append(next_due_us(schedule, due_times[-1]))
    assert list(islice(due_times_until(schedule, due_times[-1]), 15)) == due_times[::-1]


def test_yesterdays_counts_are_not_todays() -> None:
    counted = Day(10, True, {"chat": TypeCounts({"completed": 3})})
    assert summarize("default", counted, 11 * DAY_S - 1, "USD").total.completed == 3
    usage = summarize("default", counted, 11 * DAY_S, "USD")
    assert (usage.total.completed, usage.complete, usage.since) == (0, True, datetime(1970, 1, 12, tzinfo=UTC))
