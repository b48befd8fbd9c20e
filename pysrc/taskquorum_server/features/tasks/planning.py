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
from taskquorum.errors import ProblemError
from taskquorum_server._native import Refusal
from taskquorum_server.auth import tenancy
from taskquorum_server.features.steps.inherited_labels import check_inherited_labels
from taskquorum_server.features.tasks import normalize, preview
from taskquorum_server.features.tasks.decompose import GraphLimits
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.http import problems
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.protocol import Native
from taskquorum_server.process.turns import pause

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call

MESSAGE_MAX: Final = 4_096

Completion = tuple[cmd.Complete, str]
"""The command that completes an attempt, and the JSON pointer of its result."""
Result = Outcome | ProblemError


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
            group.append(_Plan(index, complete, pointer, *_planned(call, context, complete, pointer)))
            tasks += len(getattr(group[-1].command, "tasks", ()))

        def on_authorized(refusals: Sequence[ProblemError | None]) -> None:
            """Proposes the planned graphs. If the caller may not submit a graph, its planning task is failed instead."""
            for plan, problem in zip(group, refusals, strict=True):
                if problem is not None:
                    plan.command = _refused(plan.complete, problem)
                    plan.problem = problem
            call.node.propose([plan.command for plan in group], on_applied, failed)

        def on_applied(plan_outcomes: Sequence[Outcome]) -> None:
            invalid = []
            for plan, outcome in zip(group, plan_outcomes, strict=True):
                if not plan.problem and (problem := _content_problem(outcome, plan.pointer)):
                    plan.command = _refused(plan.complete, problem)
                    plan.problem = problem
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
    problem: ProblemError | None


def _planned(call: Call, context: NodeContext, complete: cmd.Complete, index: str) -> tuple[cmd.Command, ProblemError | None]:
    """Returns the command that adds the planned graph. For an invalid graph, returns a command that fails the attempt, and the
    error.
    """
    try:
        tenant, limits = _planner(call.state, complete.task_id)
        estimator = normalize.CostEstimator(tenant, call.state.task_budget(uuid_bytes(complete.task_id))[1], context)
        item = normalize.plan(bytes(complete.result or b"null"), complete, tenant, limits.limits(), index, estimator)
        check_inherited_labels(call, complete.task_id, item.command.tasks, index)
        preview.find_warnings(context.estimates, item, None)
    except ProblemError as problem:
        return _refused(complete, problem), problem.with_traceback(None)
    return item.command, None


def _content_problem(outcome: Outcome, pointer: str) -> ProblemError | None:
    """Returns the error if the state machine rejected a plan for its content, so that a different plan could succeed.

    Other rejections, such as an outdated epoch or a full cluster, must not use up one of the planner's attempts.
    """
    if not outcome.refusal:
        return None
    problem = problems.from_outcome(outcome, pointer + outcome.field if outcome.field.startswith(("/tasks", "/join")) else None)
    is_conflict = outcome.refusal in (Refusal.EXISTS, Refusal.BUDGET_EXHAUSTED, Refusal.CONFLICT)
    return problem if is_conflict or problem.status in (400, 413, 422) else None


def _refused(complete: cmd.Complete, problem: ProblemError) -> cmd.Fail:
    faults = problem.extra.get("faults") or [{"field": problem.field, "detail": problem.detail}]
    message = "; ".join(f"{fault['field']}: {fault['detail']}" for fault in faults)[:MESSAGE_MAX]
    return cmd.Fail(
        complete.task_id, complete.epoch, complete.agent_id, "plan_refused", message, retryable=True, cost=complete.cost
    )


class _PlannerData(msgspec.Struct):
    limits: GraphLimits = GraphLimits()


class _PlannerTask(msgspec.Struct):
    tenant: str
    task_data: _PlannerData


def _planner(state: Native, task_id: str) -> tuple[str, GraphLimits]:
    """Returns a planning task's tenant and the graph limits that `decompose` stored in its data."""
    _, text = state.task(uuid_bytes(task_id), False, False)
    if text is None:
        # This node has not applied the task yet, so use the default limits. The tenant returned here does not decide where the
        # new tasks go, because the state machine uses the planning task's tenant.
        return normalize.DEFAULT_TENANT, GraphLimits()
    task = msgspec.json.decode(text, type=_PlannerTask)
    return task.tenant, task.task_data.limits
