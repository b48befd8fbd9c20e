"""Registration of agents, and the check that a request comes from the newest registration.

An id belongs to one process at a time. An SDK that names its `process` is refused while the lease of another one holds. Older
SDKs name none: two of them under one id invalidate each other's registration endlessly, so those are rate-limited here.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import new_task_id
from taskquorum.errors import BusyError, ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.handlers import stale_agent, unknown_agent
from taskquorum_server.features.agents.schema import AgentRegister
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Heartbeat, Outcome
from taskquorum_server.node.units import basis_points

LEASE_MS: Final = 4_000
HEARTBEAT_MS: Final = 500
REGISTRATIONS_MAX: Final = 3
"""Of one id by agents that do not name their process, within `REGISTRATIONS_S`."""
REGISTRATIONS_S: Final = 10.0
IDS_KEPT_MAX: Final = 20_000

_register: Final = msgspec.json.Decoder(AgentRegister)


class RegistrationRate:
    """Bounds registrations that name no process; belongs to the event loop's thread."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._times: dict[str, deque[float]] = {}

    def check(self, agent_id: str) -> None:
        """Counts a registration. Raises BusyError for one too many."""
        now = self._clock()
        if agent_id not in self._times and len(self._times) >= IDS_KEPT_MAX:
            self._times = {name: times for name, times in self._times.items() if times[-1] + REGISTRATIONS_S > now}
        times = self._times.setdefault(agent_id, deque(maxlen=REGISTRATIONS_MAX))
        if len(times) == REGISTRATIONS_MAX and times[0] + REGISTRATIONS_S > now:
            raise BusyError(
                f"{agent_id} registered {REGISTRATIONS_MAX} times within {REGISTRATIONS_S:.0f} s: do two agents run under it?",
                code="too_many_registrations",
                field="/id",
                retry_after_s=int(times[0] + REGISTRATIONS_S - now) + 1,
            )
        times.append(now)


def check_registered(call: Call, agent_id: str, agent_epoch: int, then: Callable[[], None]) -> None:
    """Calls `then` if this is the agent's newest registration. Fails with 404 `unknown_agent` or 409 `stale_agent`."""
    native = call.services.state
    if native.agent_epoch(agent_id)[1] == agent_epoch != 0:
        then()
        return

    def check_again() -> None:
        _, epoch, _ = native.agent_epoch(agent_id)
        if epoch == 0:
            raise unknown_agent()
        if epoch != agent_epoch:
            raise stale_agent(epoch)
        then()

    # This node may only be a little behind the registration.
    call.services.node.await_read_index(check_again, call.fail)


def register(call: Call) -> None:
    """Registers an agent under a new `agent_epoch`, and sends its first heartbeat."""
    body, node = call.decode(_register), call.services.node
    agent_id = body.id if isinstance(body.id, str) else f"agent-{new_task_id()}"
    if body.process is UNSET:
        call.services.registration_rate.check(agent_id)
    is_new = node.native.agent_epoch(agent_id)[1] == 0
    command = cmd.RegisterAgent(
        agent_id,
        node_id=node.node_id if body.node_id is UNSET else body.node_id,
        capabilities={name: basis_points(level) for name, level in body.capabilities.items()},
        resources=body.resources,
        labels=tenancy.agent_labels(call, body.labels),
        task_types=sorted(set(body.task_types)),
        version=body.version,
        via_node_id=node.node_id,
        prefetch=body.prefetch,
        process="" if body.process is UNSET else body.process,
        request="" if body.request is UNSET else body.request,
    )

    def applied(outcome: Outcome) -> None:
        def answer(lease_ms: int, heartbeat_ms: int) -> None:
            shown: dict[str, Any] = {
                "agent_id": agent_id,
                "agent_epoch": outcome.agent_epoch,
                "lease_ms": lease_ms,
                "heartbeat_ms": heartbeat_ms,
                "revision": outcome.revision,
                "stream": True,
            }
            call.object(shown, outcome.revision, 201 if is_new else 200)

        def on_heartbeat(heartbeat: Heartbeat) -> None:
            answer(heartbeat.lease_ms or LEASE_MS, heartbeat.heartbeat_ms or HEARTBEAT_MS)

        def on_failed(_: ProblemError) -> None:
            answer(LEASE_MS, HEARTBEAT_MS)

        node.send_heartbeat(agent_id, outcome.agent_epoch, None, on_heartbeat, on_failed)

    call.propose(command, applied)
