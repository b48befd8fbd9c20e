"""Reads an agent's assignments and commands from the state, for streams, polls and heartbeats alike."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from taskquorum.common.ids import uuid_text
from taskquorum_server._native import AgentStream
from taskquorum_server.features.agents.schema import Held
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Failed, Node, guarded

ROWS_ON_LOOP_MAX: Final = 500
"""A read that may look at more tasks than this runs on a thread."""


class Polled(NamedTuple):
    """The result of one read of an agent's stream. The assignments, commands and calls for bids are JSON arrays."""

    revision: int
    assignments: bytes
    commands: bytes
    calls: bytes
    withheld: tuple[list[bytes], list[tuple[bytes, int]]] | None
    """The assignments that were not sent: the ids of other tenants' tasks, and the ids and epochs of cancelled tasks."""


def open_stream(call: Call, agent_id: str, agent_epoch: int, held: Sequence[Held]) -> AgentStream:
    """Opens a stream for an agent that already has the attempts in `held`.

    Await the read index before reading assignments from it. A node that is behind would deliver an abandoned attempt without its
    latest steps and checkpoint, and the agent would repeat them (invariants.md: assignments-from-state).
    """
    # The stream only needs the agent's tenant to withhold other tenants' tasks, which matters only with access control.
    tenant = "" if call.token_entry is None else call.tenancy.tenant_of_agent(agent_id) or ""
    listed = msgspec.json.encode([(item.task_id, item.epoch) for item in held])
    return call.state.agent_stream(agent_id, agent_epoch, listed, tenant)


def read_once(
    call: Call,
    agent_id: str,
    agent_epoch: int,
    held: Sequence[Held],
    then: Callable[[Polled], None],
    failed: Failed,
    *,
    assignments_max: int = 0,
    calls: bool = False,
) -> None:
    """Opens a stream, reads it to its end and passes the result to `then`. By default only the commands are read."""
    read = partial(open_stream(call, agent_id, agent_epoch, held).poll, assignments_max, calls)
    if len(held) + assignments_max <= ROWS_ON_LOOP_MAX:
        then(Polled(*read()))
    else:
        future = call.loop.run_in_executor(None, read)
        future.add_done_callback(lambda _: guarded(lambda: then(Polled(*future.result())), failed))


def requeue_foreign(node: Node, agent_id: str, task_ids: Sequence[bytes], failed: Failed = lambda _: None) -> None:
    """Requeues tasks that were assigned to an agent of another tenant, and excludes that agent from running them.

    This can happen briefly, before the scheduler has learned which tenant the agent belongs to.
    """
    node.propose([cmd.Reschedule(uuid_text(task_id), exclude_agents=[agent_id]) for task_id in task_ids], lambda _: None, failed)


def end_cancelled(node: Node, agent_id: str, attempts: Sequence[tuple[bytes, int]]) -> None:
    """Ends attempts that were cancelled before they were sent. They would otherwise wait for their whole grace period."""
    reason = "the task was cancelled before it started"
    ends = [cmd.Fail(uuid_text(task_id), epoch, agent_id, "cancelled", reason, retryable=False) for task_id, epoch in attempts]
    node.propose(ends, lambda _: None, lambda _: None)
