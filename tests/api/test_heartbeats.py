"""Tests heartbeats: their interval, the idle agents that a node reports as connected, and the attempts that they start."""

import asyncio

import pytest

from taskquorum_server.features.agents.heartbeats import Heartbeats, idle_heartbeat_ms

from .fake import Api
from .fake_native import ASSIGNED, READY

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"


async def test_an_idle_agent_gets_a_longer_heartbeat_interval(api: Api) -> None:
    """Two heartbeats fit into three quarters of the lease, after which the agent stops itself.

    The returned interval is adjusted so that all agents send their heartbeats at the same moments.
    """
    now = 7.125
    api.component(Heartbeats).clock = lambda: now
    answer = await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})
    assert answer.json == {
        "held": [],
        "commands": [],
        "lease_ms": 4000,
        "heartbeat_ms": 1375,
        "stopping": [],
        "machine_version": 14,
    }
    now = 7.25
    assert (await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})).json["heartbeat_ms"] == 1500
    held = [{"task_id": ID, "epoch": 1}]
    assert (await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "held": held})).json["heartbeat_ms"] == 500


@pytest.mark.parametrize(
    ("lease_ms", "heartbeat_ms", "idle_ms"),
    [(2_000, 500, 750), (600_000, 500, 1_500), (600_000, 20_000, 60_000), (4_000, 10, 1_500)],
)
def test_a_long_lease_does_not_delay_an_idle_agents_heartbeat(lease_ms: int, heartbeat_ms: int, idle_ms: int) -> None:
    assert idle_heartbeat_ms(lease_ms, heartbeat_ms, 0.0) == idle_ms


async def test_an_idle_agent_is_reported_until_a_rare_heartbeat_is_due(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("taskquorum_server.features.agents.heartbeats.idle_heartbeat_ms", lambda *_: 60_000)
    now = 0.0
    heartbeats = api.component(Heartbeats)
    heartbeats.clock = lambda: now
    api.native.agent_epochs["a"] = 3
    poll = asyncio.create_task(api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "wait_ms": 30_000, "poll_seq": 1}))
    await api.native.until(lambda: api.native.watched.get("a"))
    await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "load": {"cpu": 0.5}})
    now = 59.0
    heartbeats.report_connected()
    assert api.native.connected == [("a", 3, (5000, 0, 0))]
    poll.cancel()


async def test_a_node_reports_idle_agents_that_are_connected(api: Api) -> None:
    """Of an idle, a busy and a disconnected agent, only the idle agent is reported, and only until its heartbeat is overdue."""
    now = 0.0
    heartbeats = api.component(Heartbeats)
    heartbeats.clock = lambda: now
    api.native.agent_epochs.update(waits=3, works=3)
    polls = []
    for name in ("waits", "works"):
        body = {"agent_epoch": 3, "wait_ms": 30_000, "poll_seq": 1}
        polls.append(asyncio.create_task(api.call("POST", f"/agents/{name}/poll", body)))
        await api.native.until(lambda name=name: api.native.watched.get(name))
    for name, held in (("waits", []), ("works", [{"task_id": ID, "epoch": 1}]), ("gone", [])):
        beat = {"agent_epoch": 3, "held": held, "load": {"cpu": 0.5}}
        assert (await api.call("POST", f"/agents/{name}/heartbeat", beat)).status == 200
    now = 1.0
    heartbeats.report_connected()
    assert api.native.connected == [("waits", 3, (5000, 0, 0))]
    now, api.native.connected = 3.0, []
    heartbeats.report_connected()
    assert api.native.connected == []
    for one in polls:
        one.cancel()


async def test_a_heartbeat_starts_a_held_attempt_once(api: Api) -> None:
    """A task that blocks the agent's event loop is reported only by the heartbeat thread. A prefetched task is not started."""
    api.native.put_task(ID, ASSIGNED, 1)
    api.native.put_task(OTHER, READY, 4)
    held = [{"task_id": ID, "epoch": 1}, {"task_id": OTHER, "epoch": 5}]
    for _ in range(2):
        await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "held": held})
    assert api.native.proposed == [("start", {"task_id": ID, "epoch": 1, "agent_id": "a"})]


async def test_a_poll_reuses_the_lease_of_a_recent_heartbeat(api: Api) -> None:
    """One second after a heartbeat, a poll returns the remaining lease. If the next heartbeat is late, the poll renews it."""
    now = 0.0
    api.component(Heartbeats).clock = lambda: now
    api.native.agent_epochs["a"] = 3
    await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})
    now = 1.0
    assert 2_900 < (await api.call("POST", "/agents/a/poll", {"agent_epoch": 3})).json["lease_ms"] < 3_000
    assert len(api.native.beats) == 1
    now = 2.1
    assert (await api.call("POST", "/agents/a/poll", {"agent_epoch": 3})).json["lease_ms"] == 4_000
    assert len(api.native.beats) == 2
