"""Tests when schedules are due, and that the leader fires each due time with a single command."""

import asyncio
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import msgspec
import pytest

from taskquorum.errors import InvalidError
from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.schedules.due_times import correct_due_times
from taskquorum_server.features.schedules.missed_runs import COUNTED_MAX, LATE_MS, debt, next_run
from taskquorum_server.features.schedules.runner import FIRED_TASKS_MAX, ScheduleRunner
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.node.units import wall_us

from .fake import Api
from .fake_native import FakeNative

SECOND_US = 1_000_000
NOW_US = 2_000_000_000 * SECOND_US


def schedule(**fields: Any) -> Schedule:
    return msgspec.convert({"task": msgspec.Raw(b'{"task_type":"t"}'), **fields}, Schedule)


def due(expression: str, after: str, count: int, timezone: str = "Europe/Berlin") -> list[str]:
    """Returns the next `count` due times, in UTC."""
    found, at = [], wall_us(datetime.fromisoformat(after))
    for _ in range(count):
        at = calendars.next_due_us(schedule(cron=expression, timezone=timezone), at)
        found.append(datetime.fromtimestamp(at / 1e6, UTC).strftime("%d %H:%M"))
    return found


def test_a_fixed_time_that_is_skipped_runs_right_after_the_gap() -> None:
    """On 29 March 2026, clocks in Berlin jump from 02:00 to 03:00 (at 01:00 UTC)."""
    assert due("30 2 * * *", "2026-03-28T12:00:00Z", 2) == ["29 01:00", "30 00:30"]
    assert due("*/30 * * * *", "2026-03-29T00:15:00Z", 3) == ["29 00:30", "29 01:00", "29 01:30"]


def test_a_fixed_time_that_is_repeated_runs_once() -> None:
    """On 25 October 2026, clocks in Berlin go back from 03:00 to 02:00 (at 01:00 UTC)."""
    assert due("30 2 * * *", "2026-10-24T12:00:00Z", 2) == ["25 00:30", "26 01:30"]
    assert due("30 2 * * *", "2026-10-25T01:10:00Z", 1) == ["26 01:30"], "the time has already occurred once that day"
    assert due("*/30 * * * *", "2026-10-25T00:15:00Z", 4) == ["25 00:30", "25 01:00", "25 01:30", "25 02:00"]


def test_a_change_of_half_an_hour_loses_no_run() -> None:
    """Clocks on Lord Howe Island go from UTC+11 to UTC+10:30 on 5 April 2026, and back on 4 October."""
    assert due("0 */6 * * *", "2026-04-04T12:00:00Z", 3, "Australia/Lord_Howe") == ["04 13:00", "04 19:30", "05 01:30"]
    assert due("0 */6 * * *", "2026-10-03T12:00:00Z", 3, "Australia/Lord_Howe") == ["03 13:30", "03 19:00", "04 01:00"]


@pytest.mark.parametrize(("weekdays", "advised"), [("MON-SUN", "1-7"), ("sat-sun", "6-7")])
async def test_a_range_that_ends_on_sunday_is_refused_with_one_that_works(api: Api, weekdays: str, advised: str) -> None:
    refused = await api.call("PUT", "/schedules/s", {"cron": f"0 9 * * {weekdays}", "task": {"task_type": "t"}})
    assert f"Write {advised} instead of {weekdays}" in refused.json["detail"]
    assert due(f"0 9 * * {advised}", "2026-01-03T00:00:00Z", 2, "UTC") == ["03 09:00", "04 09:00"]


@pytest.mark.parametrize("after", ["2026-03-28T12:00:00Z", "2026-10-24T12:00:00Z", "2026-10-25T01:10:00Z"])
@pytest.mark.parametrize("expression", ["30 2 * * *", "*/30 * * * *", "15 * * * *"])
def test_seconds_change_nothing_about_daylight_saving(expression, after):
    assert due(f"0 {expression}", after, 60) == due(expression, after, 60)
    assert due(f"20 {expression}", after.replace(":00Z", ":30Z"), 60) == due(expression, after, 60)


@pytest.mark.parametrize(
    ("fields", "step_s", "owed", "dropped"),
    [
        ({"cron": "0 * * * *"}, 3600, 10, 39),
        ({"cron": "*/30 * * * *"}, 1800, 1, 96),
        ({"cron": "* * * * * *"}, 1, 1, COUNTED_MAX - 1),
        ({"every_ms": 3_600_000}, 3600, 1, 48),
        ({"cron": "0 * * * *", "catch_up_ms": 7_200_000}, 3600, 3, 46),
    ],
)
def test_an_outage_of_two_days_leaves_the_newest_runs(fields, step_s, owed, dropped):
    now_us = wall_us(datetime.fromisoformat("2030-01-03T00:00:00Z"))
    newest = [now_us - back * step_s * SECOND_US for back in reversed(range(owed))]
    assert debt(schedule(**fields), [], now_us - 172_800 * SECOND_US, now_us) == (newest, dropped, now_us + step_s * SECOND_US)


@pytest.mark.parametrize(("overlap", "kept"), [("queue", 10), ("skip", 1), ("cancel", 1)])
def test_a_schedule_with_overlap_alone_catches_up_without_a_flood(overlap, kept):
    now_us, hour_us = wall_us(datetime.fromisoformat("2030-01-03T00:00:00Z")), 3600 * SECOND_US
    hourly, first_us = schedule(cron="0 * * * *", overlap=overlap), now_us - (kept - 1) * hour_us
    assert next_run(hourly, now_us - 48 * hour_us, now_us) == ([], 49 - kept, first_us)
    assert next_run(hourly, first_us, now_us) == ([first_us], 0, first_us + hour_us)


def test_a_queue_loses_no_run_to_a_restart():
    due_us = NOW_US - 30 * SECOND_US
    assert next_run(schedule(every_ms=1000, overlap="queue"), due_us, NOW_US) == ([due_us], 0, due_us + SECOND_US)


def test_intervals_are_counted_from_1970() -> None:
    every = schedule(every_ms=1500)
    assert calendars.next_due_us(every, NOW_US) == NOW_US + SECOND_US
    assert calendars.next_due_us(every, NOW_US + SECOND_US) == NOW_US + SECOND_US * 5 // 2


async def test_cron_aliases_are_stored_as_expressions(api: Api) -> None:
    async def put(cron: str) -> str:
        answer = await api.call("PUT", "/schedules/s", {"cron": cron, "task": {"task_type": "t"}})
        return str(answer.json.get("field") or api.native.proposed[-1][1]["value"]["cron"])

    assert [await put(name) for name in ("@daily", "@Hourly", " @weekly ")] == ["0 0 * * *", "0 * * * *", "0 0 * * 0"]
    assert await put("@reboot") == "/cron"


def test_a_cron_expression_that_never_matches_is_rejected() -> None:
    with pytest.raises(InvalidError):
        calendars.next_due_us(schedule(cron="0 0 31 2 *"), NOW_US)


def test_a_due_time_has_one_task_id() -> None:
    first = calendars.task_id("default", "a", 1)
    assert UUID(first).version == 5 and first == calendars.task_id("default", "a", 1)
    assert len({first, calendars.task_id("default", "a", 2), calendars.task_id("default", "b", 1)}) == 3


def told(due_us: int, **fields: Any) -> dict[str, Any]:
    item = {"every_ms": 1000, "task": {"task_type": "t"}, **fields}
    return {"tenant": "default", "name": "s", "revision": 4, "due_us": due_us, "schedule": item}


async def fired(api: Api, now_us: int = NOW_US, decide: Callable[..., dict[str, Any]] | None = None) -> list[dict[str, Any]]:
    """Runs the schedules until none is due, and returns the `fire_schedule` commands that were proposed."""
    firing = ScheduleRunner(api.node, asyncio.get_running_loop(), lambda: now_us)
    api.native.decide = decide or (lambda name, fields: api.native.schedules.clear() or {})  # type: ignore[func-returns-value]
    firing.wake()
    await api.native.until(lambda: len(api.native.looked_us) >= 2 and not api.native.notices)
    firing.stop()
    return [fields for name, fields in api.native.proposed if name == "fire_schedule"]


async def test_a_due_time_is_proposed_with_its_task_and_the_next_due_time(api: Api) -> None:
    await api.native.heard()
    api.native.looked_us.clear()
    api.native.schedules = [told(NOW_US)]
    (command,) = await fired(api, NOW_US + 5)
    task = command.pop("submit")["tasks"][0]
    assert task["id"] == calendars.task_id("default", "s", NOW_US)
    assert command == {
        "tenant": "default", "name": "s", "revision": 4, "due_wall_us": NOW_US, "next_wall_us": NOW_US + SECOND_US,
    }  # fmt: skip


async def test_schedules_still_fire_after_a_failed_read(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_once(*_: object) -> None:
        monkeypatch.undo()
        raise MemoryError

    await api.native.heard()
    api.native.looked_us.clear()
    api.native.schedules = [told(NOW_US)]
    monkeypatch.setattr(api.native, "due_schedules", fail_once)
    assert len(await fired(api)) == 1


async def test_due_times_that_are_too_late_are_skipped_with_one_command(api: Api) -> None:
    await api.native.heard()
    api.native.looked_us.clear()
    late_us = LATE_MS * 1000 + SECOND_US
    api.native.schedules = [told(NOW_US - late_us, overlap="skip", catch_up_ms=0)]
    (command,) = await fired(api)
    assert "submit" not in command
    assert command["next_wall_us"] == NOW_US - late_us + SECOND_US, "expected the first due time that can still fire"


async def test_a_rejected_task_skips_only_its_own_due_time(api: Api) -> None:
    await api.native.heard()
    api.native.looked_us.clear()
    api.native.schedules = [told(NOW_US)]

    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        if "submit" in fields:
            return {"refusal": 20, "detail": "enough"}
        api.native.schedules.clear()
        return {}

    assert ["submit" in fields for fields in await fired(api, decide=decide)] == [True, False]


async def test_a_scheduled_task_whose_id_is_taken_gets_another_id(api: Api) -> None:
    """The ids of scheduled tasks are predictable, so submitting a task with such an id must not block the schedule."""
    await api.native.heard()
    api.native.looked_us.clear()
    api.native.schedules = [told(NOW_US)]
    ids = []

    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        ids.append(fields["submit"]["tasks"][0]["id"])
        if len(ids) == 1:
            return {"refusal": 2, "detail": "taken"}
        api.native.schedules.clear()
        return {}

    await fired(api, decide=decide)
    assert ids[0] == calendars.task_id("default", "s", NOW_US) and len(set(ids)) == 2


async def test_a_changed_schedule_wakes_only_the_leader(api: Api) -> None:
    await api.native.heard()
    api.native.looked_us.clear()
    api.native.tell((9,))
    await api.native.heard()
    assert len(api.native.looked_us) == 1
    api.native.tell((7, "node-2", 2, False), (9,))
    await api.native.heard()
    assert len(api.native.looked_us) == 1


async def test_a_due_time_that_submits_nothing_records_the_reason(api: Api) -> None:
    """The tenant is at its limit, so the command that skips the due time carries the error."""
    await api.native.heard()
    api.native.looked_us.clear()
    api.native.schedules = [told(NOW_US)]

    def decide(name: str, fields: dict[str, Any]) -> dict[str, Any]:
        if "submit" in fields:
            return {"refusal": 20, "detail": "enough"}
        api.native.schedules.clear()
        return {}

    assert "enough" in (await fired(api, decide=decide))[-1]["error"]


async def test_a_schedule_with_a_missing_template_is_reported_until_it_is_updated(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    await api.native.heard()
    api.native.looked_us.clear()
    decompose = {"strategy": "template", "args": {"template": "gone"}}
    api.native.schedules = [told(NOW_US, task={"task_type": "t", "decompose": decompose})]
    api.native.decide = lambda name, fields: api.native.schedules.clear() or {}  # type: ignore[func-returns-value]
    monkeypatch.setattr(api.native, "document", lambda *place: (9, None, 4))
    firing = ScheduleRunner(api.node, asyncio.get_running_loop(), lambda: NOW_US, api.component(NodeContext))
    firing.wake()
    await api.native.until(lambda: len(api.native.looked_us) >= 2 and not api.native.notices)
    (failure,) = firing.failures()
    assert failure.startswith("s of default: unknown_template")
    assert api.native.proposed[-1][1]["error"].startswith("unknown_template")
    monkeypatch.setattr(api.native, "document", lambda *place: (9, b"{}", 5))
    assert firing.failures() == []
    firing.stop()


async def test_a_new_leader_knows_which_schedules_are_failing(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """Schedule `s` failed under the previous leader for lack of its template. This node is elected before the next due time."""
    await api.native.heard()
    api.native.schedules = [told(NOW_US + SECOND_US), told(NOW_US + SECOND_US) | {"name": "well"}]
    errors = {"s": "unknown_template: gone", "well": None}
    monkeypatch.setattr(
        api.native, "document", lambda kind, tenant, name: (9, msgspec.json.encode({"last_error": errors.get(name)}), 4)
    )
    firing = ScheduleRunner(api.node, asyncio.get_running_loop(), lambda: NOW_US)
    looked, done = firing._adopt_failures, asyncio.Event()
    monkeypatch.setattr(firing, "_adopt_failures", lambda search: (looked(search), done.set()))
    firing.on_elected()
    await done.wait()
    assert firing.failures() == ["s of default: unknown_template: gone"]
    firing.stop()


class Clocked(FakeNative):
    """A fake node with two schedules. The due time of one was computed by a clock that was an hour ahead."""

    def __init__(self, last_at: str | None, skews: Sequence[int]) -> None:
        super().__init__()
        self.schedules = [told(NOW_US + 3_600 * SECOND_US), told(NOW_US + SECOND_US) | {"name": "right"}]
        self.last_at = last_at
        self.view = {"nodes": [{"clock_skew_us": skew} for skew in skews]}

    def document(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        return 9, msgspec.json.encode({"last_at": self.last_at}), 4


@pytest.mark.parametrize(
    ("last_at", "skews", "moved"),
    [
        ("2033-05-18T04:30:00Z", [0, 5], True),  # The schedule last fired for a time that is still in the future.
        (None, [], True),  # The schedule was created on a single node while its clock was ahead.
        # All other nodes report that this node's clock is behind.
        ("2033-05-18T04:30:00Z", [3_600 * SECOND_US, 3_600 * SECOND_US], False),
    ],
)
def test_due_times_computed_by_a_fast_clock_are_corrected(last_at: str | None, skews: Sequence[int], moved: bool) -> None:
    commands = correct_due_times(Clocked(last_at, skews), NOW_US)
    assert [(one.name, one.next_wall_us) for one in commands] == [("s", NOW_US + SECOND_US)] * moved
    assert all(one.submit is None for one in commands)


def test_a_due_time_that_was_fired_a_moment_early_is_not_fired_again() -> None:
    """The new leader's clock is 10 ms behind the clock of the leader that just fired this daily schedule."""
    native = Clocked("2033-05-18T03:33:20Z", [0, 0])
    daily = told(NOW_US + 86_400 * SECOND_US, every_ms=None, cron="20 33 3 * * *")
    native.schedules = [daily]
    assert correct_due_times(native, NOW_US - 10_000) == []


async def test_large_graphs_that_are_due_together_are_proposed_one_after_the_other(api: Api) -> None:
    await api.native.heard()
    api.native.looked_us.clear()
    graph = {"tasks": [{"task_type": "t"}] * FIRED_TASKS_MAX}
    api.native.schedules = [{**told(NOW_US, task=graph), "name": name} for name in ("first", "second")]
    assert [command["name"] for command in await fired(api)] == ["first"]
