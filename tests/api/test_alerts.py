"""Tests when each alert fires and clears, how the API shows alerts, and how they are sent to the webhook."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Sequence
from datetime import UTC, datetime, timedelta

import msgspec
import pytest
from aiohttp import web

from taskquorum.errors import ConfigError
from taskquorum_server._native import NativeError
from taskquorum_server.alerts import monitor as alerts_monitor
from taskquorum_server.alerts import webhook
from taskquorum_server.alerts.rules import (
    DAY_S,
    Alerts,
    Limits,
    NodeAlerts,
    Sample,
    limits_from,
    quantile,
)
from taskquorum_server.node.leader_liveness import Elections

from .fake import Api

START = datetime(2026, 1, 1, tzinfo=UTC)
CALM = Sample(members=3)


def run(samples: Sequence[tuple[float, Sample]], given: Limits | None = None) -> list[list[str]]:
    """Returns the names of the alerts that are firing after each (time, sample) pair."""
    alerts = Alerts(given or Limits())
    return [[a.name for a in alerts.observe(sample, at, START + timedelta(seconds=at))] for at, sample in samples]


def placements(fast: int, slow: int) -> list[tuple[int | None, int]]:
    """Builds histogram buckets with `fast` assignments below 500 ms and `slow` assignments above."""
    return [(100_000, fast), (500_000, fast), (1_000_000, fast + slow), (None, fast + slow)]


@pytest.mark.parametrize(
    ("name", "below", "above"),
    [
        ("election_failures", Sample(election_failures=3), Sample(election_failures=4)),
        ("assignment_latency", Sample(placements=placements(990, 10)), Sample(placements=placements(989, 11))),
        ("assignment_latency", Sample(placing_us=500_000), Sample(placing_us=500_001)),
        ("node_failures", Sample(members=10, down=["a"]), Sample(members=9, down=["a"])),
        ("availability", Sample(requests=1000, errors=10), Sample(requests=1000, errors=11)),
        ("disk_full", Sample(disk_free=0.15), Sample(disk_free=0.149)),
        ("open_files", Sample(files=800, files_max=1000), Sample(files=801, files_max=1000)),
        ("open_files", Sample(connections=80, connections_max=100), Sample(connections=81, connections_max=100)),
        ("certificate_end", Sample(certificate="c", certificate_s=30 * DAY_S), Sample(certificate="c", certificate_s=29 * DAY_S)),
        ("unknown_members", Sample(), Sample(unknown=["node-9"])),
        ("schedule_failures", Sample(), Sample(schedules=["nightly: there is no template"])),
        ("budget_questions", Sample(), Sample(budget_questions=1)),
    ],
)
def test_each_alert_fires_above_its_threshold_and_not_at_it(name: str, below: Sample, above: Sample) -> None:
    # A node has histogram buckets from startup, and the first sample only sets the baseline for measuring growth.
    first = (0.0, Sample(placements=placements(0, 0)))
    assert run([first, (1.0, below)]) == [[], []]
    assert run([first, (1.0, above)]) == [[], [name]]


def test_blobs_missing_fires_after_ten_continuous_minutes() -> None:
    lacking = Sample(blobs_missing=2)
    samples = [(0.0, lacking), (500.0, CALM), (501.0, lacking), (1_101.0, lacking), (1_102.0, lacking)]
    assert run(samples) == [[], [], [], [], ["blobs_missing"]]


@pytest.mark.parametrize(
    ("mild", "severe", "told"),
    [
        (Sample(disk_free=0.1, disk_free_min=0.05), Sample(disk_free=0.04, disk_free_min=0.05), "4.0% .* rejects submits"),
        (Sample(certificate="c", certificate_s=9 * DAY_S), Sample(certificate="c", certificate_s=-5), "c has expired"),
        (Sample(unknown=["b"]), Sample(unknown=["b", "c"], alone=True), "a cluster by itself .* also lists b, c"),
    ],
)
def test_a_worsening_alert_becomes_critical_and_keeps_its_start_time(mild: Sample, severe: Sample, told: str) -> None:
    alerts = Alerts(Limits())
    (first,), (second,) = alerts.observe(mild, 0, START), alerts.observe(severe, 1, START + timedelta(seconds=1))
    assert (first.severity, second.severity, second.since) == ("warning", "critical", START)
    assert re.search(told, second.summary), second.summary


def test_tasks_may_wait_a_minute_for_an_agent_that_can_take_them() -> None:
    waiting = Sample(untaken=5, untaken_types=["ocr"])
    assert run([(0, waiting), (60, waiting), (61, waiting)]) == [[], [], ["tasks_untaken"]]
    assert run([(0, waiting), (50, CALM), (61, waiting), (110, waiting)]) == [[], [], [], []]


def test_a_file_may_be_invalid_for_thirty_seconds() -> None:
    invalid = Sample(reload_failures=["--jwt-key"])
    assert run([(0, invalid), (30, invalid), (31, invalid), (61, CALM)]) == [[], [], ["reload_failing"], []]


def test_replicas_may_differ_for_ten_seconds() -> None:
    apart = Sample(inconsistent="the hashes have differed")
    assert run([(0, apart), (10, apart), (11, apart)]) == [[], [], ["state_inconsistent"]]
    assert run([(0, apart), (9, CALM), (10, apart), (20, apart)]) == [[], [], [], []]


def test_a_flapping_condition_raises_a_single_alert() -> None:
    """A node goes down, up and down again. The alert keeps its start time and clears 30 s after the last bad sample."""
    alerts = Alerts(Limits())
    down = Sample(members=3, down=["node-2"])
    for at, sample in ((0, down), (20, CALM), (40, down), (69, CALM)):
        (alert,) = alerts.observe(sample, at, START + timedelta(seconds=at))
        assert (alert.since, alert.summary) == (START, "1 of 3 nodes down: node-2. Restart or replace them.")
    assert alerts.observe(CALM, 70, START) == []


def test_failures_outside_the_window_do_not_count() -> None:
    """Four failures within five minutes fire the alert. It clears `clear_s` after the oldest failure leaves the window."""
    grown = [(at, Sample(election_failures=count)) for at, count in ((0, 0), (10, 2), (200, 4), (309, 4), (311, 4), (342, 4))]
    assert [bool(names) for names in run(grown)] == [False, False, True, True, True, False]


def test_elections_that_fail_while_a_node_is_cut_off_are_a_warning_that_ends_with_the_cut():
    alerts = Alerts(Limits())
    alerts.observe(Sample(), 0, START)
    cut_off = Sample(election_failures=20, is_isolated=True, members=3, down=["b", "c"])
    shown = alerts.observe(cut_off, 20, START)
    assert [(alert.name, alert.severity) for alert in shown] == [("election_failures", "warning"), ("node_failures", "warning")]
    assert all("Either it is cut off" in alert.summary for alert in shown)
    assert alerts.observe(Sample(election_failures=21), 60, START) == []
    [alert] = alerts.observe(Sample(election_failures=25), 70, START)
    assert (alert.name, alert.severity, alert.value) == ("election_failures", "critical", 4)


def test_the_availability_alert_needs_at_least_ten_requests() -> None:
    assert run([(0, CALM), (1, Sample(requests=9, errors=9))]) == [[], []]
    assert run([(0, CALM), (1, Sample(requests=10, errors=10))]) == [[], ["availability"]]


def test_one_burst_of_failed_requests_is_not_critical():
    alerts = Alerts(Limits())
    errors_at = {0: 0, 1: 20, 4: 30, 60: 30, 61: 31}
    found = [alerts.observe(Sample(requests=errors * 2, errors=errors), at, START) for at, errors in errors_at.items()]
    assert [alert.severity for firing in found for alert in firing] == ["warning", "warning", "warning", "critical"]


def test_quantiles_are_computed_as_in_prometheus() -> None:
    buckets = [(100, 10), (200, 20), (None, 20)]
    assert (quantile(0.5, buckets), quantile(0.75, buckets), quantile(1.0, buckets)) == (100, 150, 200)
    assert quantile(0.99, [(100, 0), (None, 5)]) == 100 and quantile(0.99, []) == 0


def test_each_timeout_without_a_leader_counts_as_a_failed_election_except_at_startup() -> None:
    now = 0.0
    elections = Elections(lambda: now, 1.0)
    elections.record_leader(False)
    now = 31.5
    assert elections.failed == 1
    elections.record_leader(True)
    now = 100.0
    elections.record_leader(False)
    now = 100.9
    assert elections.failed == 1
    now = 102.0
    elections.record_leader(False)
    assert elections.failed == 3


def test_an_invalid_alert_limit_is_rejected_with_its_name() -> None:
    assert limits_from({"availability": 0.5, "clear_s": 2}) == Limits(availability=0.5, clear_s=2)
    for table, named in (
        ({"clear": 1}, "clear"),
        ({"availability": "much"}, "availability"),
        ({"election_window_s": 0}, "window"),
    ):
        with pytest.raises(ConfigError, match=named):
            limits_from(table)


def test_messages_from_the_node_become_named_alerts_that_keep_their_start_time() -> None:
    remarks = NodeAlerts()
    told = lambda ms, at: remarks.classify([f"clock of n2 is {ms} ms away", "gone", "new words"], "gone", None, at)  # noqa: E731
    told(600, START)
    again = told(700, START + timedelta(seconds=5))
    assert [(a.name, a.severity, a.since) for a in again] == [
        ("clock_skew", "warning", START), ("fenced", "critical", START), ("node", "warning", START),
    ]  # fmt: skip
    assert again[0].summary == "clock of n2 is 700 ms away"


# ---- alerts on a node ----------------------------------------------------------------------------


async def judged(api: Api) -> list[str]:
    """Runs an alert check and returns the names of the alerts that this node would send to the webhook."""
    told: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
    api.assembly.alerts.notify = lambda cluster_id, alerts: told.set_result([alert.name for alert in alerts])
    api.assembly.alerts.check()
    async with asyncio.timeout(5):
        return await told


async def test_alerts_are_shown_as_objects_and_as_a_gauge(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """A down node and a skewed clock both appear in the cluster status and in the statistics.

    A 503 from a health probe does not count against availability. A node that has just started does not report its peers as down,
    because it has not been in contact with them yet.
    """
    nodes = [{"node_id": "node-1", "status": "healthy"}, {"node_id": "node-2", "status": "down"}]
    api.native.view |= {"nodes": nodes, "alerts": ["clock of node-3 is 900 ms away from this node's"], "leader": None}
    for _ in range(20):
        assert (await api.call("GET", "/readyz")).status == 503
    api.assembly.alerts.export(api.assembly.app.router.routes)
    assert await judged(api) == ["clock_skew"]
    monkeypatch.setattr(alerts_monitor, "START_S", 0.0)
    assert await judged(api) == ["node_failures", "clock_skew"]
    shown = (await api.call("GET", "/cluster/status")).json
    assert [(node["node_id"], node["status"]) for node in shown["nodes"]] == [("node-1", "healthy"), ("node-2", "down")]
    first, second = shown["alerts"]
    assert (first["name"], first["severity"], first["value"], first["threshold"]) == ("node_failures", "warning", 0.5, 0.1)
    assert (second["name"], second["value"]) == ("clock_skew", None)
    assert (await api.call("GET", "/coordination/stats")).json["alerts"] == shown["alerts"]
    text = (await api.call("GET", "/metrics")).body.decode()
    assert 'taskquorum_alert{name="node_failures"} 1.0' in text and 'taskquorum_alert{name="availability"} 0.0' in text
    assert 'taskquorum_alert{name="clock_skew"} 1.0' in text and 'taskquorum_alert{name="writes_stopped"} 0.0' in text


async def test_a_follower_reports_alerts_about_its_own_machine(
    api: Api, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The follower's disk is nearly full, and its `--cluster` option lists two nodes that are not members.

    The follower sends both alerts itself and logs each once. It stays ready, and /readyz mentions the disk.
    """
    monkeypatch.setattr(alerts_monitor, "START_S", 0.0)
    api.native.view |= {"cluster_id": "c1", "leader": "node-2", "nodes": [{"node_id": "node-1"}, {"node_id": "node-2"}]}
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    api.disk.free = 0.03
    api.assembly.alerts.expected = ("node-1", "node-2", "node-7", "node-8")
    caplog.set_level("INFO", "taskquorum.alerts")
    for _ in range(2):
        assert await judged(api) == ["disk_full", "unknown_members"]
    assert caplog.text.count("alert disk_full: only 3.0%") == 1 and "not members of the cluster: node-7, node-8" in caplog.text
    ready = await api.call("GET", "/readyz")
    assert ready.status == 200 and "3.0%" in ready.json["detail"]
    api.assembly.alerts.expected = ("node-1", "node-8", "node-9")
    await judged(api)
    assert "a cluster by itself" in (await api.call("GET", "/cluster/status")).json["alerts"][1]["summary"]


async def test_task_counts_and_zero_valued_response_counters_are_exported(api: Api) -> None:
    """The 503 counter must be exported as 0, or Prometheus would miss the first burst of errors."""
    api.native.view["tasks"] = {"ready": 3, "failed": 2}
    api.assembly.alerts.export(api.assembly.app.router.routes)
    await judged(api)
    text = (await api.call("GET", "/metrics")).body.decode()
    assert 'taskquorum_tasks{status="ready"} 3.0' in text and 'taskquorum_tasks_ended_total{status="failed"} 2.0' in text
    assert 'method="POST",path="/api/v1/tasks/distributed",status="503"} 0.0' in text


async def test_the_alert_for_a_fenced_node_warns_about_the_quorum(api: Api) -> None:
    api.native.view["alerts"] = ["node-2 has fenced itself: a wrong checksum"]
    [alert] = (await api.call("GET", "/cluster/status")).json["alerts"]
    assert alert["name"] == "node_fenced" and "losing one more node stops all writes" in alert["summary"]


async def test_a_node_that_cannot_read_its_budgets_still_raises_alerts(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    def damaged(from_revision: int, limit: int) -> None:
        raise NativeError("a block of the state is damaged")

    monkeypatch.setattr(api.native, "events", damaged)
    api.disk.free = 0.03
    assert await judged(api) == ["disk_full"]


async def test_only_one_node_sends_cluster_wide_alerts(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader sends cluster-wide alerts. Without a leader, the first node by name that is not down sends them."""
    api.native.view["nodes"] = [{"node_id": name, "status": status} for name, status in (("node-0", "down"), ("node-1", ""))]
    monkeypatch.setattr(alerts_monitor, "START_S", 0.0)
    for leader, is_self, told in (("node-1", True, ["node_failures"]), ("node-2", False, []), (None, False, ["node_failures"])):
        api.native.tell((7, leader, 2, is_self))
        await api.native.heard()
        assert await judged(api) == told


# ---- the webhook ---------------------------------------------------------------------------------


class Receiver:
    """A webhook receiver that records requests. It responds with each status in `statuses`, and then with 204."""

    def __init__(self) -> None:
        self.url = ""
        self.statuses: list[int] = []
        self.got: asyncio.Queue[tuple[str, bytes]] = asyncio.Queue()

    async def take(self, request: web.Request) -> web.Response:
        self.got.put_nowait((request.headers["Taskquorum-Signature"], await request.read()))
        return web.Response(status=self.statuses.pop(0) if self.statuses else 204)

    async def next(self) -> tuple[str, bytes]:
        async with asyncio.timeout(5):
            return await self.got.get()


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    receiver, app = Receiver(), web.Application()
    app.router.add_post("/hook", receiver.take)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    receiver.url = f"http://127.0.0.1:{runner.addresses[0][1]}/hook"
    yield receiver
    await runner.cleanup()


async def test_the_webhook_gets_signed_firing_and_resolved_notifications_with_retries(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An alert is sent once, however often it is checked. It is sent again after a 5xx, after REPEAT_S, and when it resolves."""
    monkeypatch.setattr(webhook, "BACKOFF_S", 0.001)
    now = 0.0
    (alert,) = Alerts(Limits()).observe(Sample(members=1, down=["a"]), 0, START)
    hook = webhook.Webhook(receiver.url, "s3cret", "node-1", lambda: now)
    sending = asyncio.create_task(hook.run())
    receiver.statuses = [503, 500]
    for _ in range(3):
        hook.notify("c1", [alert])
    bodies = [await receiver.next() for _ in range(3)]
    assert len({body for _, body in bodies}) == 1
    signed, body = bodies[-1]
    assert signed == webhook.signature("s3cret", int(signed[2:].partition(",")[0]), body)
    assert signed != webhook.signature("other", int(signed[2:].partition(",")[0]), body)
    told = json.loads(body)
    assert (told["cluster_id"], told["node_id"]) == ("c1", "node-1")
    assert [(a["name"], a["state"], a["since"]) for a in told["alerts"]] == [("node_failures", "firing", "2026-01-01T00:00:00Z")]
    now = webhook.REPEAT_S
    hook.notify("c1", [alert])
    assert json.loads((await receiver.next())[1])["alerts"][0]["state"] == "firing"
    hook.notify("c1", [])
    assert json.loads((await receiver.next())[1])["alerts"][0]["state"] == "resolved"
    assert receiver.got.empty()
    sending.cancel()


@pytest.mark.parametrize("state", ["firing", "resolved"])
@pytest.mark.parametrize("another_comes_first", [True, False])
async def test_a_receiver_that_recovers_gets_the_last_state_of_an_alert_that_it_missed(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch, state: str, another_comes_first: bool
) -> None:
    async def message() -> list[tuple[str, str]]:
        return [(alert["name"], alert["state"]) for alert in json.loads((await receiver.next())[1])["alerts"]]

    monkeypatch.setattr(webhook, "RETRY_S", 3600 if another_comes_first else 0.001)
    firing = list(Alerts(Limits()).observe(Sample(members=1, down=["a"]), 0, START))
    other = msgspec.structs.replace(firing[0], name="disk_full")
    hook = webhook.Webhook(receiver.url, "s3cret", "node-1", lambda: 0)
    receiver.statuses = [410, 410] if state == "resolved" else [410]
    hook.notify("c1", firing)
    sending = asyncio.create_task(hook.run())
    assert await message() == [("node_failures", "firing")]
    if state == "resolved":
        firing = []
        hook.notify("c1", firing)
        assert await message() == [("node_failures", "resolved")]
    if another_comes_first:
        hook.notify("c1", [*firing, other])
        assert await message() == [("disk_full", "firing")]
    assert await message() == [("node_failures", state)]
    sending.cancel()
