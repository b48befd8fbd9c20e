"""Heartbeats of agents: each renews its agent's lease at the leader, and lists what the agent still holds.

Most agents of a fleet are idle, so those must be cheap: they send few heartbeats, which are batched to the leader, and in between
their node reports them as connected.

What always holds:

* Only the leader's answer to an agent's own heartbeat renews its lease, and the agent counts from when it sent that heartbeat.
* An attempt that an agent holds and that the state shows as assigned is marked as started, whether or not the agent reported it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import UnavailableError
from taskquorum_server._native import TaskStatus
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.handlers import stale_agent, unknown_agent
from taskquorum_server.features.agents.polls import held_json, load_points
from taskquorum_server.features.agents.schema import HeartbeatBody, Held
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Heartbeat, Load, Outcome

if TYPE_CHECKING:
    from taskquorum_server.services import Services

CONNECTED_S: Final = 0.5
"""Interval at which connected idle agents are reported to the leader: the heartbeat interval of busy agents, by which the
failure detector suspects silent ones."""
ALIGNMENT_S: Final = 0.25
"""Idle agents send heartbeats at multiples of this, and polls end at them: waking a process for one request costs several
times as much as for one of many."""
LATE_S: Final = 0.5
SILENT_FORGET_S: Final = 10.0

_IDLE: Final = b'{"held":[],"commands":[],"lease_ms":%d,"heartbeat_ms":%d}'

_decoder: Final = msgspec.json.Decoder(HeartbeatBody)


def idle_heartbeat_ms(lease_ms: int, heartbeat_ms: int, now: float) -> int:
    """When an agent that holds nothing sends its next heartbeat. It stops after ¾ of its lease: by then a second heartbeat is
    due, and, with the usual lease, the SDK has time for a timeout and a retry at another node."""
    latest_ms = max(heartbeat_ms, lease_ms * 3 // 8)
    return max(heartbeat_ms, latest_ms - int((now + latest_ms / 1000) % ALIGNMENT_S * 1000))


class _Agent:
    """An agent whose heartbeats come through this node."""

    __slots__ = ("agent_epoch", "due_at", "heartbeat_at", "idle", "lease_ms", "load", "started")

    def __init__(self, agent_epoch: int) -> None:
        self.agent_epoch = agent_epoch
        self.idle = True
        """It holds nothing."""
        self.load: Load = None
        self.heartbeat_at = 0.0
        self.lease_ms = 0
        """Granted by the leader for the last heartbeat; 0 until that is answered."""
        self.due_at = 0.0
        """A heartbeat that has not arrived by then is late."""
        self.started: set[tuple[str, int]] = set()


class Heartbeats:
    """The heartbeats that one node forwards."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self.clock = services.loop.time
        self._agents: dict[str, _Agent] = {}

    def handle(self, call: Call) -> None:
        """The handler of `POST /agents/{id}/heartbeat`. Without an answer of the leader it is a 503, and the agent retries at
        another node."""
        agent_id, body = call.name("id"), call.decode(_decoder)
        if body.held:
            tenancy.check_held(call, body.held, lambda: self._forward(call, agent_id, body))
        else:
            self._forward(call, agent_id, body)

    def _forward(self, call: Call, agent_id: str, body: HeartbeatBody) -> None:
        agent = self._agents.get(agent_id)
        if agent is None or agent.agent_epoch != body.agent_epoch:
            agent = self._agents[agent_id] = _Agent(body.agent_epoch)
        agent.load, agent.heartbeat_at, agent.idle, agent.lease_ms = load_points(body.load), self.clock(), not body.held, 0
        if body.held:
            self._start(call, agent_id, agent, body.held)

        def on_answer(answer: Heartbeat) -> None:
            if answer.unknown or answer.stale:
                self._agents.pop(agent_id, None)
                raise unknown_agent() if answer.unknown else stale_agent()
            if not answer.lease_ms:
                raise UnavailableError("no leader renewed the lease", code="no_leader")
            self._answer(call, agent_id, agent, body.held, answer)

        self._services.node.send_heartbeat(agent_id, body.agent_epoch, agent.load, on_answer, call.fail, batched=not body.held)

    def _answer(self, call: Call, agent_id: str, agent: _Agent, held: Sequence[Held], answer: Heartbeat) -> None:
        node = self._services.node
        heartbeat_ms = (
            answer.heartbeat_ms if held else idle_heartbeat_ms(answer.lease_ms, answer.heartbeat_ms, agent.heartbeat_at)
        )
        agent.lease_ms, agent.due_at = answer.lease_ms, agent.heartbeat_at + heartbeat_ms / 1000 + LATE_S
        if not held and node.is_agent_connected(agent_id):
            # Its poll or stream delivers any assignments and commands.
            call.json(_IDLE % (answer.lease_ms, heartbeat_ms))
            return
        revision, _, commands = node.native.assignments(agent_id, held_json(held), 0)
        still_held = held
        if len(commands) > 2:
            decoded = msgspec.json.decode(commands)
            gone = {
                (command.get("task_id"), command.get("epoch"))
                for command in decoded
                if command["kind"] in ("revoke", "reconcile")
            }
            still_held = [item for item in held if (item.task_id.lower(), item.epoch) not in gone]
        shown = {"held": still_held, "commands": msgspec.Raw(commands), "lease_ms": answer.lease_ms, "heartbeat_ms": heartbeat_ms}
        call.object(shown, revision)

    def _start(self, call: Call, agent_id: str, agent: _Agent, held: Sequence[Held]) -> None:
        """Starts what the agent holds and has not reported: its event loop may be blocked by the very task. Each attempt once."""
        native, started = self._services.state, agent.started
        keys = {(item.task_id, item.epoch) for item in held}
        started &= keys
        commands = []
        for key in keys - started:
            task_id, epoch = key
            _, status, now = native.task_status(uuid_bytes(task_id))
            if now == epoch:  # Else it was prefetched, or this node has not applied its assignment yet.
                started.add(key)
                if status == TaskStatus.ASSIGNED:
                    commands.append(cmd.Start(task_id, epoch, agent_id))
        if commands:
            call.propose_all(commands, _ignore, lambda _: started.clear())

    def report_connected(self) -> None:
        """Reports connected idle agents to the leader; to be called every `CONNECTED_S`."""
        now, node = self.clock(), self._services.node
        silent = [agent_id for agent_id, agent in self._agents.items() if now > agent.heartbeat_at + SILENT_FORGET_S]
        for agent_id in silent:
            del self._agents[agent_id]
        node.report_connected(
            [
                (agent_id, agent.agent_epoch, agent.load)
                for agent_id, agent in self._agents.items()
                if agent.idle and agent.heartbeat_at + CONNECTED_S / 2 <= now < agent.due_at and node.is_agent_connected(agent_id)
            ]
        )

    def align(self, delay_s: float) -> float:
        """A long delay until the end of a poll, so that it comes together with others': at most `ALIGNMENT_S` more."""
        return delay_s if delay_s < 4 * ALIGNMENT_S else delay_s + -(self.clock() + delay_s) % ALIGNMENT_S

    def lease_left_ms(self, agent_id: str, agent_epoch: int) -> int:
        """Remaining lease of an agent whose heartbeats arrive in time, 0 for others. Its other requests then renew nothing."""
        agent, now = self._agents.get(agent_id), self.clock()
        if agent is None or agent.agent_epoch != agent_epoch or now >= agent.due_at:
            return 0
        return max(0, agent.lease_ms - int((now - agent.heartbeat_at) * 1000) - 1)


def _ignore(_: list[Outcome]) -> None:
    """A refusal shows in the next answer's commands."""


def heartbeat(call: Call) -> None:
    """Extends the lease; lists what the agent still holds."""
    call.services.heartbeats.handle(call)
