"""Graphs, submitted, added or generated: names and artefacts become edges, and the plan is validated.

Pure. All faults of a graph are collected before any is answered, so that they can be fixed at once. What makes a graph unlikely
rather than wrong (no agent can run a task now, a deadline will be missed) is no fault: `estimates.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import UNSET

from taskquorum.common.ids import is_uuid, new_task_id
from taskquorum.common.protocol import DAG_EDGES_MAX, DAG_TASKS_MAX
from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks.schema import TaskSubmit

FAULTS_SHOWN_MAX: Final = 100
"""Faults that one answer names; there may be more."""
CYCLES_MAX: Final = 10
"""Cycles that are reported; fixing them may reveal others."""
COST_MAX: Final = (1 << 63) - 1
"""Of each unit, over a whole graph."""


class Limits(NamedTuple):
    """How large a graph may be. A limit on cost counts for the units it names, beside COST_MAX for all."""

    tasks: int
    width: int
    """Tasks of one level: those whose longest way from a beginning is equally long."""
    depth: int
    """Levels."""
    cost: Mapping[str, int] = {}


SUBMITTED: Final = Limits(DAG_TASKS_MAX, DAG_TASKS_MAX, DAG_TASKS_MAX)
GENERATED: Final = Limits(1_000, 1_000, 100)
"""What a program may make of one task unless its submit says otherwise, up to SUBMITTED."""


class Fault(NamedTuple):
    """One thing that keeps a graph out; `field` is a JSON pointer."""

    code: str
    field: str
    detail: str
    extra: Mapping[str, Any] = {}

    def shown(self) -> dict[str, Any]:
        return {"code": self.code, "field": self.field, "detail": self.detail, **self.extra}


class Graph(NamedTuple):
    """An admitted graph, by position of its tasks."""

    tasks: Sequence[TaskSubmit]
    ids: list[str]
    internal: list[list[int]]
    """Positions that each task waits for."""
    external: list[list[str]]
    """Ids of other tasks that each waits for."""
    order: list[int]
    """Every task behind all that it waits for."""
    width: int
    depth: int
    cost: dict[str, int]
    base: str
    """JSON pointer of what the tasks stand in."""
    is_single: bool = False
    """It is one task, which stands at `base` itself."""

    def pointer(self, position: int) -> str:
        return self.base if self.is_single else f"{self.base}/tasks/{position}"

    def dependencies(self, position: int) -> list[str]:
        return [self.ids[item] for item in self.internal[position]] + self.external[position]

    def children(self) -> list[tuple[str, str]]:
        """(name, id) in the order sent."""
        return [(task.name, task_id) for task, task_id in zip(self.tasks, self.ids, strict=True)]


def refuse(faults: Sequence[Fault]) -> None:
    """Raises InvalidError for the first fault, with all of them in `faults`; nothing when there are none."""
    if faults:
        first = faults[0]
        shown = [fault.shown() for fault in faults[:FAULTS_SHOWN_MAX]]
        raise InvalidError(first.detail, code=first.code, field=first.field, **first.extra, faults=shown)


def admit(
    tasks: Sequence[TaskSubmit],
    parent_id: str,
    base: str,
    *,
    tenant: Any = UNSET,
    available: Collection[str] = (),
    limits: Limits = SUBMITTED,
) -> Graph:
    """The graph of these children of `parent_id`, which stand at `base` in the body.

    The consumer of an artefact depends on the task that produces it; `available` names those that exist already. Raises
    InvalidError that names every fault.
    """
    faults: list[Fault] = []
    ids, names = _identify(tasks, parent_id, tenant, base, faults)
    internal, external = _resolve(tasks, ids, names, parent_id, base, faults)
    _add_data_dependencies(tasks, internal, external, available, base, faults)
    if sum(map(len, internal)) + sum(map(len, external)) > DAG_EDGES_MAX:
        detail = f"at most {DAG_EDGES_MAX} dependencies in all"
        faults.append(Fault("too_many_dependencies", f"{base}/tasks", detail))
    order = _order(internal)
    if len(order) < len(tasks):
        faults.extend(_cycles(tasks, internal, set(range(len(tasks))).difference(order), base))
    width, depth = _width_and_depth(internal, order)
    cost = _cost(tasks)
    faults.extend(_excess(len(tasks), width, depth, cost, limits, base))
    refuse(faults)
    return Graph(tasks, ids, internal, external, order, width, depth, cost, base)


def single_task_graph(task: TaskSubmit, task_id: str, base: str) -> Graph:
    """One task as a graph, for functions that take graphs."""
    return Graph([task], [task_id], [[]], [list(task.dependencies)], [0], 1, 1, _cost([task]), base, is_single=True)


def _identify(
    tasks: Sequence[TaskSubmit], parent_id: str, tenant: Any, base: str, faults: list[Fault]
) -> tuple[list[str], dict[str, int]]:
    """Ids in order, and positions by name."""
    ids: list[str] = []
    names: dict[str, int] = {}
    used_ids = {parent_id}
    for position, task in enumerate(tasks):
        where = f"{base}/tasks/{position}"
        if task.name:
            if is_uuid(task.name):
                faults.append(Fault("invalid", f"{where}/name", "a name must not look like a UUID"))
            if task.name in names:
                faults.append(Fault("duplicate_name", f"{where}/name", f"the name {task.name[:100]!r} stands twice"))
            names.setdefault(task.name, position)
        if task.tenant is not UNSET and task.tenant != tenant:
            faults.append(Fault("invalid", f"{where}/tenant", "a task has the tenant of its DAG"))
        if task.decompose is not UNSET:
            faults.append(Fault("invalid", f"{where}/decompose", "only a task that stands alone is decomposed"))
        if task.idempotency_key is not UNSET:
            faults.append(Fault("invalid", f"{where}/idempotency_key", "a DAG has one idempotency key"))
        task_id = str(task.id).lower() if task.id is not UNSET else new_task_id()
        if task_id in used_ids:
            faults.append(Fault("duplicate_id", f"{where}/id", "the id stands twice"))
        used_ids.add(task_id)
        ids.append(task_id)
    return ids, names


def _resolve(
    tasks: Sequence[TaskSubmit], ids: Sequence[str], names: Mapping[str, int], parent_id: str, base: str, faults: list[Fault]
) -> tuple[list[list[int]], list[list[str]]]:
    """Each task's dependencies, each once: positions in the graph, and ids of tasks outside."""
    by_id = {task_id: position for position, task_id in enumerate(ids)}
    internal: list[list[int]] = []
    external: list[list[str]] = []
    for position, task in enumerate(tasks):
        own: dict[int, None] = {}
        others: dict[str, None] = {}
        for index, dependency in enumerate(task.dependencies):
            where = f"{base}/tasks/{position}/dependencies/{index}"
            lower = dependency.lower()
            found = names.get(dependency, by_id.get(lower))
            if found is not None:
                own[found] = None
            elif not is_uuid(dependency):
                faults.append(Fault("unknown_dependency", where, f"no task of the DAG is named {dependency[:100]!r}"))
            elif lower == parent_id:
                detail = "a task cannot wait for its own DAG"
                faults.append(Fault("cycle", where, detail, {"cycle": [parent_id]}))
            else:
                others[lower] = None
        internal.append(list(own))
        external.append(list(others))
    return internal, external


def _add_data_dependencies(
    tasks: Sequence[TaskSubmit],
    internal: list[list[int]],
    external: Sequence[Sequence[str]],
    available: Collection[str],
    base: str,
    faults: list[Fault],
) -> None:
    """Makes consumers of an artefact depend on its producer."""
    producers: dict[str, int] = {}
    for position, task in enumerate(tasks):
        for index, artefact in enumerate(task.produces):
            first = producers.setdefault(artefact, position)
            if first != position or artefact in available:
                by = "is there already" if artefact in available else f"is produced by {label(tasks, first)} too"
                field = f"{base}/tasks/{position}/produces/{index}"
                faults.append(Fault("two_producers", field, f"{artefact[:100]!r} {by}"))
    for position, task in enumerate(tasks):
        for index, artefact in enumerate(task.consumes):
            producer = producers.get(artefact)
            if producer is not None:
                if producer not in internal[position]:
                    internal[position].append(producer)
            # A task outside the graph may produce it: only its agent knows.
            elif artefact not in available and not external[position]:
                field = f"{base}/tasks/{position}/consumes/{index}"
                faults.append(Fault("unreachable_input", field, f"nothing produces {artefact[:100]!r}"))


def label(tasks: Sequence[TaskSubmit], position: int) -> str:
    """A task's name, else its position as `#n`."""
    return tasks[position].name or f"#{position}"


def _order(internal: Sequence[Sequence[int]]) -> list[int]:
    """Positions in an order that respects the edges; what is on a cycle, or behind one, is missing (Kahn)."""
    open_edges = [len(own) for own in internal]
    dependents: list[list[int]] = [[] for _ in internal]
    for position, own in enumerate(internal):
        for item in own:
            dependents[item].append(position)
    order = [position for position, count in enumerate(open_edges) if count == 0]
    for position in order:
        for dependent in dependents[position]:
            open_edges[dependent] -= 1
            if open_edges[dependent] == 0:
                order.append(dependent)
    return order


def _cycles(tasks: Sequence[TaskSubmit], internal: Sequence[Sequence[int]], unordered: set[int], base: str) -> list[Fault]:
    """One fault a cycle, which names its tasks in order. `unordered` is what `_order` could not take."""
    found: list[Fault] = []
    while unordered and len(found) < CYCLES_MAX:
        # Every task left has a dependency that is left too: walking along those must come round.
        current = min(unordered)
        walked: dict[int, int] = {}
        path: list[int] = []
        while current not in walked:
            walked[current] = len(path)
            path.append(current)
            current = next(item for item in internal[current] if item in unordered)
        cycle = [*path[walked[current] :], current]
        shown = [label(tasks, position) for position in cycle]
        detail = "the dependencies form a cycle: " + " → ".join(shown[:20]) + (" …" if len(shown) > 20 else "")
        found.append(Fault("cycle", f"{base}/tasks/{current}/dependencies", detail, {"cycle": shown[:100]}))
        unordered -= set(cycle)
        while free := {position for position in unordered if not unordered.intersection(internal[position])}:
            unordered -= free
    return found


def _width_and_depth(internal: Sequence[Sequence[int]], order: Sequence[int]) -> tuple[int, int]:
    """(width, depth) of what is in `order`."""
    level = [0] * len(internal)
    count = [0] * (len(order) + 1)
    for position in order:
        level[position] = max((level[item] + 1 for item in internal[position]), default=0)
        count[level[position]] += 1
    return max(count), sum(map(bool, count))


def _cost(tasks: Sequence[TaskSubmit]) -> dict[str, int]:
    """The sum of all estimates, by unit."""
    total: dict[str, int] = {}
    for task in tasks:
        for unit, amount in task.cost_estimate.items():
            total[unit] = total.get(unit, 0) + amount
    return total


def _excess(tasks: int, width: int, depth: int, cost: Mapping[str, int], limits: Limits, base: str) -> list[Fault]:
    where = f"{base}/tasks"
    sizes = (("tasks", tasks, limits.tasks), ("width", width, limits.width), ("depth", depth, limits.depth))
    faults = [
        Fault("graph_too_large", where, f"{name} {found}, at most {most}", {"limit": name, "max": most})
        for name, found, most in sizes
        if found > most
    ]
    for unit, amount in cost.items():
        most = min(limits.cost.get(unit, COST_MAX), COST_MAX)
        if amount > most:
            detail = f"its tasks cost {amount} {unit[:100]}, at most {most}"
            faults.append(Fault("cost_too_high", where, detail, {"limit": unit, "max": most}))
    return faults
