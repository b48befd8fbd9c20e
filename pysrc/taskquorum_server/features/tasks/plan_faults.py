"""Finds the faults of a plan that depend on the fleet, and words all faults so that a model can repair the plan."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from msgspec import UNSET

from taskquorum.errors import ProblemError
from taskquorum_server._native import Refusal, StateReader
from taskquorum_server.features.task_types import catalog
from taskquorum_server.features.task_types.data_check import DataCheck
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.graphs import FAULTS_SHOWN_MAX, Fault
from taskquorum_server.features.tasks.known_types import TaskTypes
from taskquorum_server.features.tasks.schema import CapabilityNeed, Requirements, TaskSubmit
from taskquorum_server.http import problems
from taskquorum_server.node.node import Outcome
from taskquorum_server.process.turns import paced

CODE: Final = "plan_refused"
MESSAGE_BYTES_MAX: Final = 4_000
"""The state machine keeps 4,096 bytes of an error's message. The rest is room for the number of omitted faults."""
FAULT_LENGTH_MAX: Final = 500
EXAMINED_MAX: Final = 20
"""Maximum number of tasks whose requirements are compared with the agents one by one."""

_POSITION: Final = re.compile(r"/tasks/(\d+)")

type PointerOf = Callable[[int], str]
"""Returns the JSON pointer of the task at a position."""


def without_agents(
    native: StateReader, history: Estimates, tenant: str, tasks: Sequence[TaskSubmit], base: str, *, is_strict: bool = False
) -> list[Fault]:
    """Returns a fault for each task that no live agent can run.

    A published type whose agents are all away is no fault unless `is_strict`, because its tasks can wait for them.
    """
    forecasts = history.forecasts(tenant, tasks)
    positions = [position for position, forecast in enumerate(forecasts) if not forecast.agents]
    if not positions:
        return []
    names = list({tasks[position].task_type for position in positions})
    of_types = history.forecasts(tenant, [TaskSubmit(name) for name in names])
    served = {name for name, forecast in zip(names, of_types, strict=True) if forecast.agents}
    published = () if is_strict else catalog.published_types(native, tenant).keys()
    known = TaskTypes([*history.task_types(tenant).names, *published])
    faults: list[Fault] = []
    for position in paced(positions):
        task = tasks[position]
        where = f"{base}/tasks/{position}"
        if task.task_type in served:
            faults.append(Fault("no_agent", f"{where}/requirements", _unmet(history, tenant, task)))
        elif task.task_type not in published:
            detail = f"no running agent handles tasks of type {task.task_type!r}: {known.hint(task.task_type)}"
            faults.append(Fault("no_agent", f"{where}/task_type", detail))
        if len(faults) == EXAMINED_MAX:
            break
    return faults


def _unmet(history: Estimates, tenant: str, task: TaskSubmit) -> str:
    """Names the requirements that no agent of the task's type meets."""
    single = dict(_single_requirements(task))
    forecasts = history.forecasts(tenant, [TaskSubmit(task.task_type, requirements=one) for one in single.values()])
    unmet = [text for text, forecast in zip(single, forecasts, strict=True) if not forecast.agents]
    needed = " or ".join(unmet) or f"{' and '.join(single)} together"
    return f"no running agent of the type {task.task_type!r} has {needed}. Require less, or start such an agent"


def _single_requirements(task: TaskSubmit) -> Iterator[tuple[str, Requirements]]:
    needs = Requirements() if task.requirements is UNSET else task.requirements
    for name, need in needs.capabilities.items():
        level = need.min if isinstance(need, CapabilityNeed) else need
        yield f"the capability {name!r} at the level {level}", Requirements(capabilities={name: need})
    for name, amount in needs.resources.items():
        yield f"{amount} of the resource {name!r}", Requirements(resources={name: amount})
    for name, value in needs.labels.items():
        yield f"the label {name}={value}", Requirements(labels={name: value})


def with_wrong_data(native: StateReader, tenant: str, tasks: Sequence[TaskSubmit], pointer_of: PointerOf) -> list[Fault]:
    """Returns a fault for each task whose data violates the schema that is published for its type."""
    return list(islice(_data_faults(native, tenant, tasks, pointer_of), FAULTS_SHOWN_MAX))


def _data_faults(native: StateReader, tenant: str, tasks: Sequence[TaskSubmit], pointer_of: PointerOf) -> Iterator[Fault]:
    checks: dict[str, DataCheck] = {}
    for position, task in enumerate(paced(tasks)):
        if task.task_type not in checks:
            publication = catalog.published_type(native, tenant, task.task_type)
            checks[task.task_type] = DataCheck(None if publication is None else publication.input_schema)
        pointer = f"{pointer_of(position)}/task_data"
        try:
            checks[task.task_type].check(bytes(task.task_data), pointer)
        except ProblemError as problem:
            detail = f"the data does not match the input schema of {task.task_type!r}: {problem.detail}"
            yield Fault(problem.code, problem.field or pointer, detail)


def content_problem(outcome: Outcome, pointer: str) -> ProblemError | None:
    """Returns the error if the state machine rejected a plan for its content, so that a different plan could succeed.

    Other rejections, such as an outdated epoch or a full cluster, are not about the plan.
    """
    if not outcome.refusal:
        return None
    problem = problems.from_outcome(outcome, pointer + outcome.field if outcome.field.startswith(("/tasks", "/join")) else None)
    is_conflict = outcome.refusal in (Refusal.EXISTS, Refusal.BUDGET_EXHAUSTED, Refusal.CONFLICT)
    return problem if is_conflict or problem.status in (400, 413, 422) else None


def faults_of(problem: ProblemError) -> list[Fault]:
    shown = problem.extra.get("faults") or [{"code": problem.code, "field": problem.field, "detail": problem.detail}]
    return [Fault(fault["code"], fault["field"] or "", fault["detail"]) for fault in shown]


def describe(faults: Sequence[Fault], names: Sequence[str]) -> list[str]:
    """Returns one line for each fault, as far as they fit into a message. `names` are those of the plan's tasks, in order."""
    lines: list[str] = []
    room = MESSAGE_BYTES_MAX
    for fault in faults:
        line = _line(fault, names)[:FAULT_LENGTH_MAX]
        room -= len(line.encode()) + len("; ")
        if room < 0:
            return [*lines, "there are more faults"]
        lines.append(line)
    return lines


def _line(fault: Fault, names: Sequence[str]) -> str:
    if not fault.field:
        return fault.detail
    found = _POSITION.search(fault.field)
    name = names[int(found[1])] if found and int(found[1]) < len(names) else ""
    return f"{fault.field} (the task {name!r}): {fault.detail}" if name else f"{fault.field}: {fault.detail}"
