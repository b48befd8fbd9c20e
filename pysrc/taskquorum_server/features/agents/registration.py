"""Registers agents, and checks that a request comes from an agent's newest registration.

An agent id belongs to one process at a time. A registration that includes `process` is rejected while another process holds the
lease. Older SDKs do not send `process`, so two of them with the same id would keep replacing each other's registration. Their
registrations are therefore rate-limited.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import new_task_id
from taskquorum.errors import BusyError, InvalidError, NotFoundError, ProblemError, StaleAgentError
from taskquorum_server.auth import tenancy, work_limits
from taskquorum_server.features.agents.schema import AgentRegister, Held
from taskquorum_server.features.tasks.specs import retry_policy
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Heartbeat, Outcome
from taskquorum_server.node.units import basis_points
from taskquorum_server.scheduling.constants import DEVICES_MAX

LEASE_MS: Final = 4_000
HEARTBEAT_MS: Final = 500
REGISTRATIONS_MAX: Final = 3
"""Maximum number of registrations of one agent id within `REGISTRATIONS_S`, for agents that do not send `process`."""
REGISTRATIONS_S: Final = 10.0
IDS_KEPT_MAX: Final = 20_000

_register: Final = msgspec.json.Decoder(AgentRegister)


class RegistrationRate:
    """Rate-limits registrations that do not include `process`. Use it only from the event loop's thread."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._times: dict[str, deque[float]] = {}

    def check(self, agent_id: str) -> None:
        """Counts a registration. Raises BusyError if it exceeds the limit."""
        now = self._clock()
        if agent_id not in self._times and len(self._times) >= IDS_KEPT_MAX:
            self._times = {name: times for name, times in self._times.items() if times[-1] + REGISTRATIONS_S > now}
        times = self._times.setdefault(agent_id, deque(maxlen=REGISTRATIONS_MAX))
        if len(times) == REGISTRATIONS_MAX and times[0] + REGISTRATIONS_S > now:
            raise BusyError(
                f"the agent {agent_id} registered {REGISTRATIONS_MAX} times within {REGISTRATIONS_S:.0f} s. Two agents may "
                "be using this id; give each its own id",
                code="too_many_registrations",
                field="/id",
                retry_after_s=int(times[0] + REGISTRATIONS_S - now) + 1,
            )
        times.append(now)


def unknown_agent() -> NotFoundError:
    return NotFoundError(
        "the agent is not registered. Check the id, or register the agent with POST /api/v1/agents",
        code="unknown_agent",
        field="id",
    )


def stale_agent(holder_epoch: int | None = None) -> StaleAgentError:
    holder = None if holder_epoch is None else {"agent_epoch": holder_epoch}
    return StaleAgentError(
        "this agent_epoch has ended, because its lease expired or the agent registered again. Register again, and check that "
        "no other process runs under the same id",
        field="/agent_epoch",
        holder=holder,
    )


def check_held(call: Call, held: Sequence[Held], then: Callable[[], None]) -> None:
    """Calls `then` after checking that the tasks that an agent claims to hold are all visible to its token.

    Otherwise the request fails with 404, because a normal response would reveal that another tenant's task exists.
    """

    def check(hidden: Collection[str]) -> None:
        if hidden:
            raise tenancy.hidden_error(tenancy.Reference("task", next(iter(hidden))))
        then()

    tenancy.find_hidden_tasks(call, () if call.token_entry is None else [item.task_id for item in held], check)


def check_registered(call: Call, agent_id: str, agent_epoch: int, then: Callable[[], None]) -> None:
    """Calls `then` if this is the agent's newest registration. Fails with 404 `unknown_agent` or 409 `stale_agent`."""
    native = call.state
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

    # This node may not have applied the registration yet.
    call.node.await_read_index(check_again, call.fail)


def _check_devices(resources: Mapping[str, int]) -> None:
    count = sum(total // size for name, total in resources.items() if (size := resources.get(f"{name}/device")))
    if count > DEVICES_MAX:
        raise InvalidError(
            f"an agent can have at most {DEVICES_MAX} devices in all its resources, got {count}. Divide fewer resources into "
            "devices, or run several agents",
            field="/resources",
        )


def register(call: Call, rate: RegistrationRate) -> None:
    """Registers an agent under a new `agent_epoch`, and sends its first heartbeat."""
    body = call.decode(_register)
    _check_devices(body.resources)
    node = call.node
    agent_id = body.id if isinstance(body.id, str) else f"agent-{new_task_id()}"
    if body.process is UNSET:
        rate.check(agent_id)
    is_new = node.native.agent_epoch(agent_id)[1] == 0
    command = cmd.RegisterAgent(
        agent_id,
        node_id=node.node_id if body.node_id is UNSET else body.node_id,
        capabilities={name: basis_points(level) for name, level in body.capabilities.items()},
        resources=body.resources,
        labels=tenancy.agent_labels(call, body.labels),
        task_types=work_limits.agent_task_types(call.principal, body.task_types),
        version=body.version,
        via_node_id=node.node_id,
        prefetch=body.prefetch,
        process="" if body.process is UNSET else body.process,
        request="" if body.request is UNSET else body.request,
        defaults=[
            cmd.TypeDefaults(task_type, retry=None if given.retry is UNSET else retry_policy(given.retry), run_ms=given.run_ms)
            for task_type, given in body.defaults.items()
        ],
    )

    def applied(outcome: Outcome) -> None:
        def answer(lease_ms: int, heartbeat_ms: int) -> None:
            shown: dict[str, Any] = {
                "agent_id": agent_id,
                "machine_version": node.machine_version(),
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
