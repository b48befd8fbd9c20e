"""Handles the results of planning tasks. Such a task completes with the graph that its agent planned, or fails if the graph is
invalid.

Only the state machine knows which tasks are planners. It rejects their plain completion with `PLAN_EXPECTED`. The graph and the
completion are then proposed as one command, so that a crash or leader change cannot separate them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import DAG_TASKS_MAX
from taskquorum.errors import ProblemError, StaleEpochError
from taskquorum_server._native import Refusal, StateReader
from taskquorum_server.auth import tenancy
from taskquorum_server.features.tasks import normalize, plan_faults, preview
from taskquorum_server.features.tasks.decompose import GraphLimits
from taskquorum_server.features.tasks.graphs import refuse
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.process.turns import pause

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call

STRICT_LABEL: Final = "taskquorum.strict"
"""The label of a planning task that was submitted with `strict=true`. Its plan does not wait for agents that are away."""
_PASSING_FAULTS: Final = ("no_agent", "deadline_missed", "unknown_budget")
"""The codes of the faults that can disappear while the plan stays the same."""

_WAITS_FOR_MEMORY: Final = "the nodes have no memory for the plan's tasks. The planning task runs again when they have"

Completion = tuple[cmd.Complete, str]
"""The command that completes an attempt, and the JSON pointer of its result."""
Result = Outcome | ProblemError


def keep_strict(item: normalize.Submit) -> None:
    """Marks the planning task of a strict submit, if there is one."""
    for spec in item.command.tasks:
        if spec.plans:
            spec.labels = {**spec.labels, STRICT_LABEL: "true"}


def complete_plans(
    call: Call,
    context: NodeContext,
    outcomes: Sequence[Outcome],
    completion: Callable[[int], Completion],
    then: Callable[[list[Result]], None],
    failed: Callable[[ProblemError], None],
) -> None:
    """Re-proposes the completions of planning tasks together with their graphs, then calls `then` with all results.

    `completion` returns the completion at a given position in `outcomes`.
    """
    results: list[Result] = list(outcomes)
    refused = [index for index, outcome in enumerate(outcomes) if outcome.refusal]
    plans = [index for index in refused if outcomes[index].refusal == Refusal.PLAN_EXPECTED]
    if not plans:
        then(results)
        return
    waiting = deque((index, *completion(index)) for index in plans)

    def propose_next_group() -> None:
        """Proposes the next batch of graphs that planning tasks returned.

        One agent report can contain many large graphs, so a batch is limited to about DAG_TASKS_MAX tasks.
        """
        group: list[_Plan] = []
        tasks = 0
        while waiting and tasks < DAG_TASKS_MAX:
            pause()
            index, complete, pointer = waiting.popleft()
            group.append(_planned(call, context, _Plan(index, complete, pointer, complete)))
            tasks += len(getattr(group[-1].command, "tasks", ()))

        def on_authorized(refusals: Sequence[ProblemError | None]) -> None:
            """Proposes the planned graphs. If the caller may not submit a graph, its planning task is failed instead."""
            for plan, problem in zip(group, refusals, strict=True):
                if problem is not None:
                    plan.refuse(problem)
            call.node.propose([plan.command for plan in group], on_applied, failed)

        def on_applied(plan_outcomes: Sequence[Outcome]) -> None:
            invalid = []
            for plan, outcome in zip(group, plan_outcomes, strict=True):
                if not plan.problem and (problem := plan_faults.content_problem(outcome, plan.pointer)):
                    plan.refuse(problem)
                    invalid.append(plan)
                results[plan.index] = plan.problem or outcome
            group[:] = invalid
            if invalid:  # The state machine rejected these graphs, so fail the attempts that planned them.
                call.node.propose([plan.command for plan in group], on_applied, failed)
            elif waiting:
                propose_next_group()
            else:
                then(results)

        tenancy.authorize_commands(call, [plan.command for plan in group], on_authorized)

    propose_next_group()


class _Plan(msgspec.Struct):
    """A planning task's completion, its position in the results, and the command that replaces it."""

    index: int
    complete: cmd.Complete
    pointer: str
    command: cmd.Command
    problem: ProblemError | None = None

    def refuse(self, problem: ProblemError) -> None:
        """Replaces the command with one that fails the attempt."""
        complete = self.complete
        faults = plan_faults.faults_of(problem)
        message = "; ".join(plan_faults.describe(faults, _names_in(complete.result)))
        fail = cmd.Fail(complete.task_id, complete.epoch, complete.agent_id, plan_faults.CODE, message, retryable=True)
        fail.cost = complete.cost
        fail.refuses_plan = True
        can_pass_later = all(fault.code in _PASSING_FAULTS for fault in faults)
        fail.needs_new_plan = problem.status in (400, 413, 422) and not can_pass_later
        self.command = fail
        self.problem = problem.with_traceback(None)


def _planned(call: Call, context: NodeContext, plan: _Plan) -> _Plan:
    """Gives the plan the command that adds its graph or makes it wait for memory, or refuses it."""
    complete = plan.complete
    try:
        planner = _planner(call.state, complete.task_id)
        tenant = planner.tenant
        estimator = normalize.CostEstimator(tenant, call.state.task_budget(uuid_bytes(complete.task_id))[1], context)
        limits = planner.task_data.limits.limits()
        item = normalize.plan(bytes(complete.result or b"null"), complete, tenant, limits, plan.pointer, estimator)
        assert item.graph is not None
        is_strict = STRICT_LABEL in planner.labels
        faults = plan_faults.without_agents(
            call.state, context.estimates, tenant, item.graph.tasks, plan.pointer, is_strict=is_strict
        )
        faults += plan_faults.with_wrong_data(call.state, tenant, item.graph.tasks, item.graph.pointer)
        refuse([*faults, *preview.missed_deadlines(context.estimates, item)])
    except ProblemError as problem:
        plan.refuse(problem)
    else:
        plan.command = item.command
        if (suspension := context.room.suspension_of_planner(complete, len(item.graph.tasks))) is not None:
            plan.command = suspension
            plan.problem = StaleEpochError(_WAITS_FOR_MEMORY)
    return plan


class _Named(msgspec.Struct):
    name: str = ""


class _NamedTasks(msgspec.Struct):
    tasks: list[_Named]


def _names_in(result: msgspec.Raw | None) -> list[str]:
    """Returns the names of a plan's tasks, or none if the plan is malformed."""
    try:
        return [task.name for task in msgspec.json.decode(result or b"null", type=_NamedTasks).tasks]
    except msgspec.DecodeError, RecursionError:
        return []


class _PlannerData(msgspec.Struct):
    limits: GraphLimits = GraphLimits()


class _PlannerTask(msgspec.Struct):
    """A planning task, with the graph limits that `decompose` stored in its data."""

    tenant: str
    task_data: _PlannerData
    labels: dict[str, str] = {}


def _planner(state: StateReader, task_id: str) -> _PlannerTask:
    _, text = state.task(uuid_bytes(task_id), False, False)
    if text is None:
        # This node has not applied the task yet, so use the default limits. The tenant returned here does not decide where the
        # new tasks go, because the state machine uses the planning task's tenant.
        return _PlannerTask(normalize.DEFAULT_TENANT, _PlannerData())
    return msgspec.json.decode(text, type=_PlannerTask)
