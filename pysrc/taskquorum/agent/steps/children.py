"""Creates the durable call for a child task or a graph that a task awaits."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.replay.call import DurableCall, Outcome
from taskquorum.agent.replay.ledger import Phase
from taskquorum.agent.steps import entries
from taskquorum.client.task import Dag, Task
from taskquorum.common.arrays import has_packed_arrays
from taskquorum.common.json_values import decode
from taskquorum.common.protocol import STEPS_MAX
from taskquorum.common.wrapped_floats import encode_wrapped

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState
    from taskquorum.agent.steps.plan_reuse import PlanReuse

GRAPH_NAME: Final = "graph"
"""The name under which an awaited graph is recorded."""
_IDENTIFYING: Final = ("name", "task_type", "task_data", "dependencies", "consumes", "produces")


def draw(state: AttemptState, child: Task | Dag, text: bytes, key: object, match: Any) -> DurableCall:
    """`text` is the child's request as JSON. The call gets a copy, which later changes to the caller's data do not affect."""
    wire = decode(text)
    if isinstance(child, Task):
        given = child.task_type, _identifying(child, wire).get("task_data")
        call = entries.draw(state, "child", child.name or child.task_type, key, given, match, None, (child.task_type, child.data))
        call.request = {"task": wire}
    else:
        requests = map(_identifying, child.tasks, wire["tasks"], strict=False)
        members = [[request.get(field) for field in _IDENTIFYING] for request in requests]
        call = entries.draw(state, "child", GRAPH_NAME, key, (members, wire.get("join"), "faults" in wire), match)
        call.request = {"graph": wire}
    return call


def _identifying(task: Task, wire: Mapping[str, Any]) -> Mapping[str, Any]:
    """Recorded calls identify an array by its items."""
    return {**wire, "task_data": decode(encode_wrapped(task.data, "task"))} if has_packed_arrays(wire.get("task_data")) else wire


async def outcomes(state: AttemptState, calls: list[DurableCall], plans: Mapping[DurableCall, PlanReuse]) -> list[Outcome]:
    """Works like `entries.outcomes`, but starts no child unless the journal has room for all."""
    replay = state.ensure_replay()
    if replay.ledger.phase is Phase.LOADING:
        await replay.load()
    count = len(replay.history.entries) + len(calls) + len(plans) - len(replay.ledger.matcher.unclaimed)
    if len(calls) > 1 and count > STEPS_MAX:
        raise too_many()
    for plan in plans.values():
        await plan.reduce_graph()
    found = await entries.outcomes(state, calls)
    for outcome in found:
        if outcome.call in plans:
            plans[outcome.call].add_to(outcome)
    return found


def too_many() -> TaskFailed:
    reason = f"the children of ctx.gather would take the task past its limit of {STEPS_MAX:,} recorded steps"
    way_out = "On a cluster, more than 1,000 tasks without graphs are one step. A checkpoint with forget_steps=True makes room."
    return TaskFailed("too_many_steps", f"{reason}. {way_out}", retryable=False)


def only_tasks(children: Iterable[object]) -> Iterator[Task]:
    for child in children:
        if not isinstance(child, Task):
            raise TypeError(f"with more than {STEPS_MAX:,} children, each must be a Task, got {child!r:.100}")
        yield child
