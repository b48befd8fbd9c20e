"""Adds a graph that a running task awaits.

A refusal of the graph is recorded as the step's error. The task's function may react to it with another plan, so a replay must
get the same refusal, even if the fleet has changed since.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import ProblemError
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.steps import records
from taskquorum_server.features.steps.handlers import show_change
from taskquorum_server.features.steps.schema import GraphCallBody
from taskquorum_server.features.tasks import normalize, plan_faults
from taskquorum_server.features.tasks.graphs import Fault
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import DagSubmit
from taskquorum_server.http import problems
from taskquorum_server.http.bodies import decode
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import until
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_body: Final = msgspec.json.Decoder(GraphCallBody)
_graph: Final = msgspec.json.Decoder(DagSubmit)


async def call_graph(call: Call, planning: NodeContext, room: Room) -> None:
    task_id = call.task_id()
    body = call.decode(_body)
    await call.catch_up()
    request = _GraphCall(call, planning, task_id, body)
    try:
        dag = decode(_graph, bytes(body.call.graph), "", planning.currency)
    except ProblemError as problem:
        outcome = await request.record_refusal(plan_faults.faults_of(problem), ())
    else:
        await room.check_children(call, task_id, body, call.request.body, len(dag.tasks), is_replayed=True)
        outcome = await request.start(dag)
    if outcome.refusal:
        raise problems.from_outcome(outcome)
    show_change(call, outcome)


def _faults_of(problem: ProblemError) -> list[Fault]:
    if problem.code == "unknown_dependency":
        # The error for another tenant's task has no field, and must look like that for a missing task.
        return [Fault(problem.code, "", f"{problem.detail}. If that dependency has been deleted, add a task that does its work")]
    return plan_faults.faults_of(problem)


class _GraphCall:
    """One request to await a graph. The fields of its faults are relative to the graph."""

    def __init__(self, call: Call, planning: NodeContext, task_id: str, body: GraphCallBody) -> None:
        self._call = call
        self._planning = planning
        self._task_id = task_id
        self._body = body
        self._step = cmd.StepId(body.call.name, key=body.call.key, n=body.call.n)
        self._entry = records.call_entry(body.call, "/call")

    async def start(self, dag: DagSubmit) -> Outcome:
        """Adds the graph, or records why it is refused."""
        names = [task.name for task in dag.tasks]
        command, faults = self._checked(dag)
        if command is None:
            return await self.record_refusal(faults, names)
        try:
            outcome = await self._propose(command)
        except ProblemError as error:
            is_final = error.code == "unknown_dependency" or (bool(faults) and error.status == 403)
            if not is_final:
                raise
            problem: ProblemError | None = error
        else:
            problem = plan_faults.content_problem(outcome, "")
            if problem is None:
                return outcome
        assert problem is not None
        return await self.record_refusal(faults or _faults_of(problem), names)

    def _checked(self, dag: DagSubmit) -> tuple[cmd.CallTasks | None, list[Fault]]:
        """Returns the command unless the graph is malformed, and all faults that can be found without proposing it.

        A graph from before a retry continues despite such faults, so that it keeps its completed tasks while an agent is away.
        """
        state = self._call.state
        body = self._body
        tenant, budget = state.task_budget(uuid_bytes(self._task_id))
        faults = plan_faults.without_agents(state, self._planning.estimates, tenant, dag.tasks, "")
        faults += plan_faults.with_wrong_data(state, tenant, dag.tasks, lambda position: f"/tasks/{position}")
        estimator = normalize.CostEstimator(tenant, budget if dag.budget is UNSET else dag.budget, self._planning)
        try:
            parent, members = normalize.awaited_graph(dag, estimator)
        except ProblemError as problem:
            return None, plan_faults.faults_of(problem) + faults
        command = cmd.CallTasks(self._task_id, body.epoch, body.agent_id, body.generation, [self._step], [parent])
        command.reads = body.read_revisions
        command.entries = [self._entry]
        command.is_graph = True
        command.members = members
        command.only_continues = bool(faults)
        return command, faults

    async def record_refusal(self, faults: Sequence[Fault], names: Sequence[str]) -> Outcome:
        """Fails the step. Nothing changes if an earlier request has already added the graph."""
        body = self._body
        lines = plan_faults.describe(faults, names)
        entry = msgspec.structs.replace(self._entry, may_repeat=False, effects_in_doubt=[])
        record = cmd.StepRecord(self._step, state="failed", entry=entry, code=plan_faults.CODE, message="; ".join(lines))
        record.error_details = msgspec.Raw(msgspec.json.encode({"faults": lines, "completed": {}}))
        command = cmd.RecordSteps(self._task_id, body.epoch, body.agent_id, body.generation, [record], reads=body.read_revisions)
        return await self._propose(command)

    async def _propose(self, command: cmd.Command) -> Outcome:
        """Raises ProblemError if the caller may not propose the command, or if the node cannot."""
        result: Sequence[Outcome] | ProblemError = await until(lambda then: self._call.propose_all((command,), then, then))
        if isinstance(result, ProblemError):
            raise result
        return result[0]
