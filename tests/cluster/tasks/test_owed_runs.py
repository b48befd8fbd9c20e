"""Tests that a schedule without options starts the runs that it could not start on time."""

import asyncio
import threading
import time
from datetime import UTC, datetime, timedelta

import pytest

from taskquorum import Agent, Client, Task
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.later import restart_later
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
DAY_S = 86_400


def exporter(cluster, events, may_end):
    agent = Agent(cluster.servers, slots=4, drain_grace_s=0)

    @agent.task
    async def export(ctx, name):
        events.append((name, "start", ctx.due_at))
        await asyncio.to_thread(may_end.wait, 60)
        events.append((name, "end", ctx.due_at))

    return agent_in_thread(agent)


def alert(cluster):
    alerts = cluster.leader().call("GET", "/cluster/status").body["alerts"]
    return next((one["summary"] for one in alerts if one["name"] == "schedule_failures"), "")


@pytest.mark.parametrize("days", [3, 13])
def test_the_runs_of_an_outage_start_one_at_a_time(days):
    events, may_end = [], threading.Event()
    may_end.set()
    first = (datetime.now(UTC) + timedelta(hours=12)).replace(second=0, microsecond=0)
    nightly = f"{first.minute} {first.hour} * * *"
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        client.put_schedule("new", Task("export", "new"), cron=nightly)
        client.put_schedule("stored", Task("export", "stored"), cron=nightly, overlap="skip", catch_up=60)
        client.put_schedule("strict", Task("export", "strict"), cron=nightly, catch_up=3600)
        client.put_schedule("paused", Task("export", "paused"), cron=nightly)
        client.put_schedule(
            "frequent", Task("export", "frequent"), cron=f"{first.minute},{(first.minute + 1) % 60} {first.hour} * * *"
        )
        client.pause_schedule("paused")
        restart_later(cluster, days * DAY_S)
        client.resume_schedule("paused")
        owed = [first + timedelta(days=day) for day in range(days)][-10:]
        with exporter(cluster, events, may_end):
            until(lambda: len(events) == 4 * len(owed) + 2, "the owed runs have ended", 60)
        for name in ("new", "stored"):
            assert [event[1:] for event in events if event[0] == name] == [(what, at) for at in owed for what in ("start", "end")]
            shown = client.schedule(name)
            assert (shown["owed"], shown["dropped"], datetime.fromisoformat(shown["last_at"])) == ([], days - len(owed), owed[-1])
        counts = {one["id"]: (one["dropped"], one["last_at"] is None) for one in client.schedules()}
        assert [counts[name] for name in ("strict", "paused", "frequent")] == [(days, True), (0, True), (2 * days - 1, False)]
        if days > len(owed):
            assert "dropped the oldest 3" in until(lambda: alert(cluster), "an alert names the dropped runs")
        else:
            assert alert(cluster) == ""


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_run_behind_a_backfill_is_owed_unless_the_schedule_is_paused(shared, is_paused):
    events, may_end = [], threading.Event()
    name = f"export-{is_paused}"
    with Client(shared.servers) as client, exporter(shared, events, may_end):
        client.put_schedule(name, Task("export", name), cron="0 0 1 1 *")
        backfill = client.run_schedule(name, due_at="2020-01-01T00:00:00Z")
        due = datetime.fromtimestamp(int(time.time()) + 4, UTC)
        client.put_schedule(name, Task("export", name), cron=f"{due.second} {due.minute} {due.hour} * * *")
        until(lambda: client.schedule(name)["owed"], "the run is owed")
        assert client.schedule(name)["last_at"] is None
        if is_paused:
            client.pause_schedule(name)
            client.resume_schedule(name)
        may_end.set()
        client.wait(backfill.id, timeout_s=60)
        until(lambda: not client.schedule(name)["owed"], "nothing is owed")
        last = client.wait(client.schedule(name)["last_task_id"], timeout_s=60)
    assert (last.id == backfill.id, events[-1][2] == due) == (is_paused, not is_paused)


def test_a_frequent_schedule_owes_only_its_newest_run(shared):
    events, may_end = [], threading.Event()
    with Client(shared.servers) as client, exporter(shared, events, may_end):
        client.put_schedule("pulse", Task("export", "pulse"), every=0.2)
        until(lambda: events and client.schedule("pulse")["dropped"] > 3, "runs are dropped")
        shown = client.schedule("pulse")
        assert (len(shown["owed"]), datetime.fromisoformat(shown["last_at"]), shown["last_error"]) == (1, events[0][2], None)
        may_end.set()
        until(lambda: len(events) > 2, "the next run has started")
        client.delete_schedule("pulse")
    assert events[2][2] >= datetime.fromisoformat(shown["owed"][0])
