"""Beats over HTTP: how often, for whom the node vouches, and what they start."""

import asyncio

from .fake import Api
from .fake_native import ASSIGNED, READY

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"


async def test_an_agent_that_holds_nothing_beats_seldom(api: Api) -> None:
    """Two beats fit into the ¾ of its lease after which it stops; which moment is told has all agents beat at the same ones."""
    now = 7.125
    api.services.heartbeats.clock = lambda: now
    answer = await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})
    assert answer.json == {"held": [], "commands": [], "lease_ms": 4000, "heartbeat_ms": 1375}
    now = 7.25
    assert (await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})).json["heartbeat_ms"] == 1500
    held = [{"task_id": ID, "epoch": 1}]
    assert (await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "held": held})).json["heartbeat_ms"] == 500


async def test_a_node_vouches_for_idle_agents_that_are_connected(api: Api) -> None:
    """One waits in a poll, one is at work, one has closed its connection; then the first one's own beat is late."""
    now = 0.0
    heartbeats = api.services.heartbeats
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


async def test_a_heartbeat_starts_what_the_agent_holds_once(api: Api) -> None:
    """The task blocks the agent's event loop, so that only the beat's thread speaks. What was fetched ahead has not begun."""
    api.native.put_task(ID, ASSIGNED, 1)
    api.native.put_task(OTHER, READY, 4)
    held = [{"task_id": ID, "epoch": 1}, {"task_id": OTHER, "epoch": 5}]
    for _ in range(2):
        await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "held": held})
    assert api.native.proposed == [("start", {"task_id": ID, "epoch": 1, "agent_id": "a"})]


async def test_a_poll_lives_on_the_lease_of_a_beat_that_came_in_time(api: Api) -> None:
    """A second after the beat, no more than what is left of the lease; once the next beat is late, the poll extends it itself."""
    now = 0.0
    api.services.heartbeats.clock = lambda: now
    api.native.agent_epochs["a"] = 3
    await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})
    now = 1.0
    assert 2_900 < (await api.call("POST", "/agents/a/poll", {"agent_epoch": 3})).json["lease_ms"] < 3_000
    assert len(api.native.beats) == 1
    now = 2.1
    assert (await api.call("POST", "/agents/a/poll", {"agent_epoch": 3})).json["lease_ms"] == 4_000
    assert len(api.native.beats) == 2
