"""Results that are graphs: a planning task completes with the graph that its agent planned, or fails because that is refused.

Only the state machine knows which tasks plan. It refuses their plain completion with `PLAN_EXPECTED`, and then the graph is
proposed with the completion as one command, so that no crash and no change of leader comes between the two.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import ProblemError
from taskquorum_server._native import Refusal
from taskquorum_server.auth import tenancy
from taskquorum_server.features.tasks import normalize, preview
from taskquorum_server.features.tasks.decompose import GraphLimits
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call
    from taskquorum_server.services import Services

MESSAGE_MAX: Final = 4_096

Completion = tuple[cmd.Complete, str]
"""What ends the attempt, and the JSON pointer of its result."""
Result = Outcome | ProblemError


def complete_plans(
    call: Call,
    outcomes: Sequence[Outcome],
    completion: Callable[[int], Completion],
    then: Callable[[list[Result]], None],
    failed: Callable[[ProblemError], None],
) -> None:
    """Passes the results to `then`, after the completions of planning tasks among them were replaced by their graphs;
    `completion` returns such a completion by position."""
    results: list[Result] = list(outcomes)
    plans = [index for index, outcome in enumerate(outcomes) if outcome.refusal == Refusal.PLAN_EXPECTED]
    if not plans:
        then(results)
        return
    completions = [completion(index) for index in plans]
    planned = [_planned(call.services, *item) for item in completions]

    def on_authorized(refusals: Sequence[ProblemError | None]) -> None:
        """A graph that the caller may not submit does not affect the others."""
        for index, problem in enumerate(refusals):
            if problem is not None:
                planned[index] = _refused(completions[index][0], problem), problem

        def on_applied(plan_outcomes: Sequence[Outcome]) -> None:
            for index, outcome, (_, problem) in zip(plans, plan_outcomes, planned, strict=True):
                results[index] = problem or outcome
            then(results)

        call.services.node.propose([command for command, _ in planned], on_applied, failed)

    tenancy.authorize_commands(call, [command for command, _ in planned], on_authorized)


def _planned(services: Services, complete: cmd.Complete, index: str) -> tuple[cmd.Command, ProblemError | None]:
    """The graph as a command; or, with the reason, the failure of an attempt whose graph is refused."""
    try:
        tenant, limits = _planner(services, complete.task_id)
        estimator = normalize.CostEstimator(
            tenant, services.state.task_budget(uuid_bytes(complete.task_id))[1], services.planning
        )
        item = normalize.plan(bytes(complete.result or b"null"), complete, tenant, limits.limits(), index, estimator)
        preview.find_warnings(services, item, None)
    except ProblemError as problem:
        return _refused(complete, problem), problem
    return item.command, None


def _refused(complete: cmd.Complete, problem: ProblemError) -> cmd.Fail:
    faults = problem.extra.get("faults") or [{"field": problem.field, "detail": problem.detail}]
    message = "; ".join(f"{fault['field']}: {fault['detail']}" for fault in faults)[:MESSAGE_MAX]
    return cmd.Fail(complete.task_id, complete.epoch, complete.agent_id, "plan_refused", message, True, cost=complete.cost)


class _PlannerData(msgspec.Struct):
    limits: GraphLimits = GraphLimits()


class _PlannerTask(msgspec.Struct):
    tenant: str
    task_data: _PlannerData


def _planner(services: Services, task_id: str) -> tuple[str, GraphLimits]:
    """A planning task's tenant, and how large its graph may be: `decompose` wrote that into its data."""
    _, text = services.state.task(uuid_bytes(task_id), False, False)
    if text is None:
        # Applied elsewhere, not here yet: the state machine knows the tenant, and the limits of any generated graph apply.
        return normalize.DEFAULT_TENANT, GraphLimits()
    task = msgspec.json.decode(text, type=_PlannerTask)
    return task.tenant, task.task_data.limits
