"""Handlers that list, drain, reset and remove agents, and that update a single attempt.

Registration is in `registration.py`, heartbeats are in `heartbeats.py`, assignments in `stream.py` and reports in `report.py`.
`polls.py` combines the last three in one request.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from taskquorum.common.protocol import TENANT_LABEL
from taskquorum.errors import ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.commands import complete_command, fail_command, progress_command
from taskquorum_server.features.agents.registration import unknown_agent
from taskquorum_server.features.agents.schema import (
    AgentDrainBody,
    CompleteBody,
    FailBody,
    ProgressBody,
    StartBody,
    StoppedBody,
)
from taskquorum_server.features.tasks import planning
from taskquorum_server.features.tasks.planning import Result
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.transitions import change, show_state
from taskquorum_server.http import leader_proxy, lists, problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.scheduling.policy_queries import PolicyQueries

_start: Final = msgspec.json.Decoder(StartBody)
_progress: Final = msgspec.json.Decoder(ProgressBody)
_complete: Final = msgspec.json.Decoder(CompleteBody)
_drain: Final = msgspec.json.Decoder(AgentDrainBody)
_fail: Final = msgspec.json.Decoder(FailBody)
_stopped: Final = msgspec.json.Decoder(StoppedBody)
_empty: Final = msgspec.json.Decoder(EmptyBody)


def start(call: Call) -> None:
    task_id = call.task_id()
    body = call.decode(_start)
    change(call, task_id, cmd.Start(task_id, body.epoch, body.agent_id))


def progress(call: Call) -> None:
    task_id = call.task_id()
    body = call.decode(_progress)
    change(call, task_id, progress_command(body.agent_id, task_id, body, ""))


def complete(call: Call, context: NodeContext) -> None:
    task_id = call.task_id()
    body = call.decode(_complete)
    completion = complete_command(body.agent_id, task_id, body, "/result")

    def on_applied(outcomes: Sequence[Outcome]) -> None:
        planning.complete_plans(call, context, outcomes, lambda _: (completion, "/result"), on_complete, call.fail)

    def on_complete(results: Sequence[Result]) -> None:
        [outcome] = results
        if isinstance(outcome, ProblemError):
            raise outcome
        if outcome.refusal:
            raise problems.from_outcome(outcome)
        show_state(call, task_id, outcome)

    call.propose_all((completion,), on_applied, call.fail)


def fail(call: Call) -> None:
    task_id = call.task_id()
    body = call.decode(_fail)
    change(call, task_id, fail_command(body.agent_id, task_id, body.epoch, body.error, body.cost))


def stopped(call: Call) -> None:
    """Releases the slots, claims and concurrency keys of revoked attempts. Attempts that hold none are ignored."""
    agent_id = call.name("id")
    body = call.decode(_stopped)

    def on_applied(outcomes: Sequence[Outcome]) -> None:
        for outcome in outcomes:
            if outcome.refusal:
                raise problems.from_outcome(outcome)
        call.object({"agent_id": agent_id})

    call.propose_all([cmd.ConfirmStop(one.task_id, one.epoch, agent_id) for one in body.attempts], on_applied, call.fail)


def listing(call: Call) -> None:
    """Lists agents, ordered by id."""
    filters = {name: call.query[name] for name in ("status", "node_id", "label") if name in call.query}
    read = call.state.agents
    if call.tenant is not None:
        label = filters.pop("label", None)
        filters["label"] = (TENANT_LABEL, call.tenant)
        if label is not None:
            lists.answer(call, lambda query: tenancy.filter_by_label(read(query), label), filters)
            return
    lists.answer(call, read, filters)


def get(call: Call, policy: PolicyQueries) -> None:
    """Returns one agent.

    Only the leader has the scheduler's estimates, so the request is forwarded to it. A local read on another node returns null
    for `learned`.
    """
    agent_id = call.name("id")

    def show() -> None:
        revision, agent = call.state.agent(agent_id)
        if agent is None:
            raise unknown_agent()

        def answer(learned: dict[str, Any] | None) -> None:
            shown = msgspec.json.decode(agent)
            if learned is not None and learned["suspected"] and shown["status"] == "up":
                shown["status"] = "suspect"
            call.object({**shown, "learned": learned}, revision)

        if not policy.is_ready:
            alone = call.is_local or leader_proxy.FORWARDED in call.request.headers
            if alone or leader_proxy.leader_address(call.node) is None:
                answer(None)
            else:
                leader_proxy.forward_to_leader(call)
            return
        # Imported here because only a process that runs the placement policy has loaded the scheduling packages.
        from taskquorum_server.scheduling.learned import learned
        from taskquorum_server.scheduling.query_queue import for_json

        policy.submit(for_json(learned(agent_id)), answer, lambda problem: answer(None))

    call.read(show)


def _change_status(call: Call, agent_id: str, status: str, command: cmd.Command) -> None:
    def on_applied(outcome: Outcome) -> None:
        call.object({"agent_id": agent_id, "status": status, "revision": outcome.revision}, outcome.revision)

    call.propose(command, on_applied)


def leave(call: Call) -> None:
    """Unregisters the agent and requeues its tasks immediately."""
    agent_id = call.name("id")
    _change_status(call, agent_id, "left", cmd.LeaveAgent(agent_id))


def drain(call: Call) -> None:
    agent_id = call.name("id")
    command = cmd.DrainAgent(agent_id, drain=True, is_lasting=call.decode(_drain).lasting)
    _change_status(call, agent_id, "draining", command)


def reset(call: Call) -> None:
    """Discards the scheduler's estimates for the agent. The agent's counters are kept."""
    agent_id = call.name("id")
    call.decode(_empty)

    def on_applied(outcome: Outcome) -> None:
        shown = {"agent_id": agent_id, "agent_epoch": outcome.agent_epoch, "revision": outcome.revision}
        call.object(shown, outcome.revision)

    call.propose(cmd.ResetAgent(agent_id), on_applied)


def resume(call: Call) -> None:
    agent_id = call.name("id")
    _change_status(call, agent_id, "up", cmd.DrainAgent(agent_id, drain=False))
