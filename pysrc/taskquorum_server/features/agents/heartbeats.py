"""Handles agent heartbeats. A heartbeat renews the agent's lease at the leader and lists the attempts that the agent holds.

Most agents in a fleet are idle, so idle agents must be cheap. They send heartbeats less often, and their heartbeats are forwarded
to the leader in batches. Between heartbeats, their node reports them as connected.

Invariants:
* A lease is renewed only by the leader's response to the agent's own heartbeat. The agent measures the lease from the time it
  sent that heartbeat.
* If an agent holds an attempt that the state shows as assigned, the attempt is marked as started even if the agent did not report
  the start.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import UnavailableError
from taskquorum_server._native import TaskStatus
from taskquorum_server.features.agents import delivery
from taskquorum_server.features.agents.answers import AgentCommand
from taskquorum_server.features.agents.commands import load_points
from taskquorum_server.features.agents.registration import check_held, stale_agent, unknown_agent
from taskquorum_server.features.agents.schema import HeartbeatBody, Held
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Failed, Heartbeat, Load, Node
from taskquorum_server.process.turns import paced

CONNECTED_S: Final = 0.5
"""Interval at which this node tells the leader which idle agents are still connected. It equals the heartbeat interval of busy
agents, so that the leader's failure detector gets a sign of life from both kinds equally often.
"""
ALIGNMENT_S: Final = 0.25
"""Idle heartbeats and poll timeouts are aligned to multiples of this interval. Handling many requests in one wake-up is several
times cheaper than waking the process for each.
"""
LATE_S: Final = 0.5
POLL_HEARTBEAT_S: Final = 0.2
"""Polls within this time of each other share one heartbeat."""
SILENT_FORGET_S: Final = 10.0
"""The node drops its record of an agent whose heartbeat is overdue by this time."""
IDLE_MS: Final = 1_500
"""The interval between an idle agent's heartbeats with the default settings."""

_ANSWER: Final = b'{"held":%b,"commands":%b,"lease_ms":%d,"heartbeat_ms":%d,"stopping":%b,"machine_version":%d}'

_decoder: Final = msgspec.json.Decoder(HeartbeatBody)
_commands: Final = msgspec.json.Decoder(list[AgentCommand])


def idle_heartbeat_ms(lease_ms: int, heartbeat_ms: int, now: float) -> int:
    """Returns the delay until an idle agent should send its next heartbeat.

    An agent stops working if ¾ of its lease passes without a renewal. The delay is at most half of that, so that the agent gets
    two chances to renew. With the default lease, this also leaves the SDK time for one timeout and a retry on another node.

    A longer lease does not lengthen the delay. An agent that has moved to another node is suspected, and gets no tasks, until its
    next heartbeat.
    """
    latest_ms = max(heartbeat_ms, min(lease_ms * 3 // 8, max(IDLE_MS, 3 * heartbeat_ms)))
    return max(heartbeat_ms, latest_ms - int((now + latest_ms / 1000) % ALIGNMENT_S * 1000))


class _Agent:
    """The state of an agent whose heartbeats or polls arrive at this node."""

    __slots__ = ("agent_epoch", "due_at", "heartbeat_at", "idle", "lease_until", "load", "started")

    def __init__(self, agent_epoch: int, now: float) -> None:
        self.agent_epoch = agent_epoch
        self.idle = False
        """True if the agent's last heartbeat listed no attempts."""
        self.load: Load = None
        self.heartbeat_at = now
        self.lease_until = 0.0
        """The end of the newest lease that the leader has granted, counted from the arrival of the heartbeat."""
        self.due_at = 0.0
        """A heartbeat that has not arrived by this time is late."""
        self.started: set[tuple[str, int]] = set()


class Heartbeats:
    """Forwards the heartbeats that arrive at one node to the leader, including heartbeats that are part of a poll."""

    def __init__(self, node: Node, clock: Callable[[], float]) -> None:
        self._node = node
        self.clock = clock
        self._agents: dict[str, _Agent] = {}

    def handle(self, call: Call) -> None:
        """The handler of `POST /agents/{id}/heartbeat`. If the leader does not respond, the result is a 503 and the agent
        retries at another node."""
        agent_id = call.name("id")
        body = call.decode(_decoder)
        check_held(call, body.held, lambda: self._forward(call, agent_id, body))

    def _forward(self, call: Call, agent_id: str, body: HeartbeatBody) -> None:
        agent = self._agent(agent_id, body.agent_epoch)
        arrived = self.clock()
        agent.load = load_points(body.load)
        agent.idle = not body.held

        def on_renewed(answer: Heartbeat) -> None:
            if not answer.lease_ms:
                raise UnavailableError(
                    "the agent's lease was not renewed because no leader responded. Retry the heartbeat, on another node "
                    "if possible",
                    code="no_leader",
                )
            heartbeat_ms = answer.heartbeat_ms if body.held else idle_heartbeat_ms(answer.lease_ms, answer.heartbeat_ms, arrived)
            agent.due_at = arrived + heartbeat_ms / 1000 + LATE_S
            terms = (answer.lease_ms, heartbeat_ms, call.state.stopping_attempts(agent_id), self._node.machine_version())
            if not body.held and self._node.is_agent_connected(agent_id):
                # The agent's poll or stream delivers any assignments and commands.
                call.json(_ANSWER % (b"[]", b"[]", *terms))
                return
            respond = partial(_answer, call, body.held, terms)
            delivery.read_once(call, agent_id, body.agent_epoch, body.held, respond, call.fail)

        self._renew(agent_id, agent, agent.load, on_renewed, failed=call.fail, batched=not body.held)
        # Treat the attempts listed in the heartbeat as started. A task that blocks the agent's event loop prevents the agent from
        # reporting its start, but heartbeats are still sent.
        if body.held and (unstarted := self.find_unstarted(agent_id, body.agent_epoch, body.held, prefetched=False)):
            starts = [cmd.Start(item.task_id, item.epoch, agent_id) for item in unstarted]
            # A rejected start needs no handling here, because the next response tells the agent what to do with that attempt.
            call.propose_all(starts, lambda _: None, lambda _: self.forget_starts(agent_id))

    def renew_for_poll(self, agent_id: str, agent_epoch: int, load: Load, then: Callable[[int], None], failed: Failed) -> None:
        """Calls `then` with the time left on a polling agent's lease in milliseconds, or with 0 if no leader renewed it.

        The poll only renews the lease at the leader if the agent's regular heartbeat is overdue.
        """
        agent = self._agent(agent_id, agent_epoch)
        now = self.clock()
        left_ms = int((agent.lease_until - now) * 1000) - 1
        if now < agent.due_at and left_ms > 0:
            then(left_ms)
            return

        def on_renewed(answer: Heartbeat) -> None:
            agent.due_at = max(agent.due_at, now + POLL_HEARTBEAT_S)
            then(answer.lease_ms)

        self._renew(agent_id, agent, load, on_renewed, failed=failed)

    def _agent(self, agent_id: str, agent_epoch: int) -> _Agent:
        agent = self._agents.get(agent_id)
        if agent is None or agent.agent_epoch != agent_epoch:
            agent = self._agents[agent_id] = _Agent(agent_epoch, self.clock())
        return agent

    def _renew(
        self,
        agent_id: str,
        agent: _Agent,
        load: Load,
        then: Callable[[Heartbeat], None],
        *,
        failed: Failed,
        batched: bool = False,
    ) -> None:
        arrived = agent.heartbeat_at = self.clock()

        def on_answer(answer: Heartbeat) -> None:
            if answer.unknown or answer.stale:
                self._agents.pop(agent_id, None)
                raise unknown_agent() if answer.unknown else stale_agent()
            agent.lease_until = arrived + answer.lease_ms / 1000
            then(answer)

        self._node.send_heartbeat(agent_id, agent.agent_epoch, load, on_answer, failed, batched=batched)

    def find_unstarted(self, agent_id: str, agent_epoch: int, held: Sequence[Held], *, prefetched: bool) -> list[Held]:
        """Returns the attempts in `held` that are assigned to the agent but not yet recorded as started.

        Each is returned only once. With `prefetched`, the result also includes attempts that are still recorded as prefetched.
        Those are returned on every call, because their start is rejected until the previous task in their slot is recorded as
        finished.
        """
        listed = {(item.task_id, item.epoch): item for item in held}
        started = self._agent(agent_id, agent_epoch).started
        started.intersection_update(listed)
        unstarted = []
        for key in paced([key for key in listed if key not in started]):
            item = listed[key]
            _, status, epoch = self._node.native.task_status(uuid_bytes(item.task_id))
            # If the epochs differ, the attempt was prefetched or this node has not applied its assignment yet.
            if epoch == item.epoch:
                started.add(key)
                if status == TaskStatus.ASSIGNED:
                    unstarted.append(item)
            elif prefetched and status == TaskStatus.READY and epoch + 1 == item.epoch:
                unstarted.append(item)
        return unstarted

    def forget_starts(self, agent_id: str) -> None:
        """Makes `find_unstarted` return an agent's attempts again. Call it if recording their starts in the log has failed."""
        if (agent := self._agents.get(agent_id)) is not None:
            agent.started.clear()

    def report_connected(self) -> None:
        """Reports connected idle agents to the leader; to be called every `CONNECTED_S`."""
        now = self.clock()
        node = self._node
        silent = [name for name, agent in self._agents.items() if now > max(agent.heartbeat_at, agent.due_at) + SILENT_FORGET_S]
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
        """Extends a long poll timeout by at most `ALIGNMENT_S`, so that it expires together with the timeouts of other polls."""
        return delay_s if delay_s < 4 * ALIGNMENT_S else delay_s + -(self.clock() + delay_s) % ALIGNMENT_S


def _answer(call: Call, held: Sequence[Held], terms: tuple[int, int, bytes, int], polled: delivery.Polled) -> None:
    if polled.commands != b"[]":
        revoked = {(command.task_id, command.epoch) for command in _commands.decode(polled.commands) if command.kind == "revoke"}
        held = [item for item in held if (item.task_id.lower(), item.epoch) not in revoked]
    call.json(_ANSWER % (msgspec.json.encode(held), polled.commands, *terms), polled.revision)


def heartbeat(call: Call, heartbeats: Heartbeats) -> None:
    """Renews the agent's lease and returns the attempts that it still holds."""
    heartbeats.handle(call)
