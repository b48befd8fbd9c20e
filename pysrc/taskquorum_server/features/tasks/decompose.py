"""From one task to a graph: four strategies behind one function, each of which makes the body of a DAG submit.

Pure but for `PlanningContext`. The result is admitted like any other graph, with the limits of generated ones.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final, NamedTuple, Protocol, TypeVar

import msgspec
from msgspec import UNSET, Meta, Raw, Struct

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, DAG_TASKS_MAX
from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks.estimates import expected_ms
from taskquorum_server.features.tasks.graphs import (
    GENERATED,
    SUBMITTED,
    Fault,
    Graph,
    Limits,
    refuse,
)
from taskquorum_server.features.tasks.schema import DagSubmit, TaskSubmit
from taskquorum_server.http.field_types import Artefacts, Costs, Name
from taskquorum_server.http.problems import from_decode
from taskquorum_server.scheduling.constants import SAMPLES_MIN

T = TypeVar("T")

CHUNK_MS_MIN: Final = 5_000
"""Least duration of one part of a map: with shorter ones most time would be overhead."""
OVERHEAD_MS: Final = 100
"""What one more task costs beside its work: a log entry or two, a poll, its inputs."""
OVERHEAD_SHARE: Final = 20
"""And a part takes at least so many overheads."""
FAN_IN: Final = 8
"""Results that one reducing task takes."""
GAIN_MIN: Final = 0.15
"""A split must shorten the predicted makespan by this share."""
SLOTS_ASSUMED: Final = 8
"""While no agent is up that could do a part."""
ITEMS_MAX: Final = 100_000
PLANNER_TYPE: Final = "plan"

Size = Annotated[int, Meta(ge=1, le=DAG_TASKS_MAX)]


class GraphLimits(Struct, forbid_unknown_fields=True, frozen=True):
    """How large the graph may be, in place of what holds for generated ones."""

    tasks: Size = GENERATED.tasks
    width: Size = GENERATED.width
    depth: Size = GENERATED.depth
    cost: Costs = {}

    def limits(self) -> Limits:
        return Limits(self.tasks, self.width, self.depth, self.cost)


class TemplateArgs(Struct, forbid_unknown_fields=True):
    """A stored template with its arguments."""

    template: Name
    args: dict[str, Any] = {}
    limits: GraphLimits = GraphLimits()


class DataflowArgs(Struct, forbid_unknown_fields=True):
    """Wanted and available artefacts, and the kinds of tasks that can produce others."""

    goal: Annotated[Artefacts, Meta(min_length=1)]
    kinds: Annotated[list[TaskSubmit], Meta(min_length=1, max_length=DAG_TASKS_MAX)]
    given: Artefacts = []
    limits: GraphLimits = GraphLimits()


class MapReduceArgs(Struct, forbid_unknown_fields=True):
    """`map` gets `{"items": […]}` in its data, `reduce` the results of up to eight others as inputs."""

    items: Annotated[list[Raw], Meta(min_length=1, max_length=ITEMS_MAX)]
    map: TaskSubmit
    reduce: TaskSubmit
    limits: GraphLimits = GraphLimits()


class PlannerArgs(Struct, forbid_unknown_fields=True):
    """Who plans, by `planner`'s type and needs; its data is the task with these limits."""

    planner: TaskSubmit = msgspec.field(default_factory=lambda: TaskSubmit(task_type=PLANNER_TYPE))
    limits: GraphLimits = GraphLimits()


class PlanningContext(Protocol):
    """What strategies of decomposition read from the node."""

    def template(self, tenant: str, name: str, args: Mapping[str, Any], pointer: str) -> bytes:
        """The DAG submit that a stored template becomes. Raises ProblemError that names what is wrong: `template` or one of
        `args`, both below `pointer`."""

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        """(tasks like it that could run together, (µs, size hint) of attempts that completed)"""

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> Sequence[Mapping[str, int]]:
        """What nine of ten tasks of each one's type cost at most, by unit, where that is known."""

    def ends_ms(self, tenant: str, graph: Graph) -> Sequence[int]:
        """When each task of a graph ends at the earliest, in ms from now, by position."""


class Decomposed(NamedTuple):
    dag: DagSubmit
    """Its tasks, join and given artefacts; identity and labels stay with the task."""
    limits: Limits = SUBMITTED
    generated: bool = False
    """A strategy made it, not the client."""
    plans: bool = False
    """Its one task makes the graph."""


def decompose(task: TaskSubmit, tenant: str, base: str, context: PlanningContext) -> Decomposed:
    """The graph that a task with `decompose` stands for. Raises ProblemError that names the argument."""
    assert task.decompose is not UNSET
    return _STRATEGIES[task.decompose.strategy](task, tenant, f"{base}/decompose/args", context)


def _arguments(task: TaskSubmit, kind: type[T], pointer: str) -> T:
    assert task.decompose is not UNSET
    try:
        return msgspec.json.decode(task.decompose.args, type=kind)
    except msgspec.DecodeError as error:
        raise from_decode(error, pointer) from error


def _template(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext) -> Decomposed:
    args = _arguments(task, TemplateArgs, pointer)
    body = context.template(tenant, args.template, args.args, pointer)
    try:
        dag = msgspec.json.decode(body, type=DagSubmit)
    except msgspec.DecodeError as error:
        raise from_decode(error, pointer) from error
    return Decomposed(dag, args.limits.limits(), generated=True)


def _dataflow(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext) -> Decomposed:
    """Backward chaining: the producer of a wanted artefact is added, and what it consumes is wanted too."""
    args = _arguments(task, DataflowArgs, pointer)
    producers: dict[str, int] = {}
    faults: list[Fault] = []
    for position, kind in enumerate(args.kinds):
        for place, artefact in enumerate(kind.produces):
            if producers.setdefault(artefact, position) != position:
                detail = f"{artefact[:100]!r} is produced by #{producers[artefact]} too"
                faults.append(Fault("two_producers", f"{pointer}/kinds/{position}/produces/{place}", detail))
    wanted = [(artefact, f"{pointer}/goal/{place}") for place, artefact in enumerate(args.goal)]
    chosen: dict[int, None] = {}
    visited = set(args.given)
    while wanted:
        artefact, where = wanted.pop()
        if artefact in visited:
            continue
        visited.add(artefact)
        producer = producers.get(artefact)
        if producer is None:
            faults.append(Fault("unreachable_input", where, f"nothing produces {artefact[:100]!r}"))
        elif producer not in chosen:
            chosen[producer] = None
            consumed = enumerate(args.kinds[producer].consumes)
            wanted += [(needed, f"{pointer}/kinds/{producer}/consumes/{place}") for place, needed in consumed]
    refuse(faults)
    if not chosen:
        raise InvalidError("every wanted artefact is there already", code="empty", field=f"{pointer}/goal")
    dag = DagSubmit(tasks=[args.kinds[position] for position in sorted(chosen)], consumes=args.given)
    return Decomposed(dag, args.limits.limits(), generated=True)


def _map_reduce(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext) -> Decomposed:
    """Parts of a map as even as they come, and a tree that brings their results together."""
    args = _arguments(task, MapReduceArgs, pointer)
    for name in ("map", "reduce"):
        if (part := getattr(args, name)).name or part.dependencies or part.id is not UNSET:
            raise InvalidError("name, id and dependencies are made here", field=f"{pointer}/{name}")
    slots, runs = context.runs(tenant, args.map)
    reduce_ms = expected_ms(args.reduce, context.runs(tenant, args.reduce)[1])[0]
    whole = whole_ms(args.map, runs, len(args.items))
    # Every part repeats the data: together they are no longer than a graph that is sent.
    parts_by_size = max(1, BATCH_BODY_BYTES_MAX // len(msgspec.json.encode([args.map, args.reduce])))
    parts = part_count(len(args.items), whole, reduce_ms, slots or SLOTS_ASSUMED, min(args.limits.width, parts_by_size))
    tasks = []
    for number in range(parts):
        items = args.items[len(args.items) * number // parts : len(args.items) * (number + 1) // parts]
        data = _with_members(args.map.task_data, f"{pointer}/map/task_data", {"items": items, "part": number, "parts": parts})
        expected = args.map.expected_ms * len(items)
        # The size makes what the parts took the next prediction's ground.
        tasks.append(_copy(args.map, name=f"map-{number}", task_data=data, size_hint=len(items), expected_ms=expected))
    level, names = 0, [part.name for part in tasks]
    while level == 0 or len(names) > 1:
        above = []
        for number in range(-(-len(names) // FAN_IN)):
            name = f"reduce-{level}-{number}"
            last = len(names) <= FAN_IN
            data = _with_members(args.reduce.task_data, f"{pointer}/reduce/task_data", {"level": level, "last": last})
            inputs = names[number * FAN_IN : (number + 1) * FAN_IN]
            tasks.append(_copy(args.reduce, name="reduce" if last else name, task_data=data, dependencies=inputs))
            above.append(tasks[-1].name)
        level, names = level + 1, above
    return Decomposed(DagSubmit(tasks=tasks), args.limits.limits(), generated=True)


def whole_ms(task: TaskSubmit, runs: Sequence[tuple[int, int]], items: int) -> int:
    """How long a map of so many items takes alone: by the size of earlier parts, else as many times as one task takes."""
    if not task.expected_ms and len(runs) >= SAMPLES_MIN and all(size for _, size in runs):
        return expected_ms(task, runs, items)[0]
    return expected_ms(task, runs)[0] * items


def part_count(items: int, whole_ms: int, reduce_ms: int, slots: int, parts_max: int) -> int:
    """Into how many parts a map of `items` that takes `whole_ms` alone is cut: as many as there are slots, while each part is
    worth its overhead and the whole is predicted to end sooner by GAIN_MIN; else 1."""
    part_ms_min = max(CHUNK_MS_MIN, OVERHEAD_SHARE * OVERHEAD_MS)
    parts = min(items, whole_ms // part_ms_min, slots, parts_max)
    if parts < 2:
        return 1
    if makespan_ms(parts, whole_ms, reduce_ms, slots) > (1 - GAIN_MIN) * makespan_ms(1, whole_ms, reduce_ms, slots):
        return 1
    return parts


def makespan_ms(parts: int, whole_ms: int, reduce_ms: int, slots: int) -> float:
    """max(critical path, work / slots) of the map and its tree, and an overhead for every task."""
    reducers, levels, width = 0, 0, parts
    while levels == 0 or width > 1:
        width = -(-width // FAN_IN)
        reducers, levels = reducers + width, levels + 1
    path = whole_ms / parts + levels * reduce_ms
    return max(path, (whole_ms + reducers * reduce_ms) / max(1, slots)) + (parts + reducers) * OVERHEAD_MS


def _planner(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext) -> Decomposed:
    args = _arguments(task, PlannerArgs, pointer)
    limits = msgspec.json.encode(args.limits)
    added = {"task_type": task.task_type, "task_data": task.task_data, "limits": Raw(limits)}
    data = _with_members(args.planner.task_data, f"{pointer}/planner/task_data", added)
    name = args.planner.name or PLANNER_TYPE
    return Decomposed(DagSubmit(tasks=[_copy(args.planner, name=name, task_data=data)]), plans=True)


def _copy(task: TaskSubmit, **changes: Any) -> TaskSubmit:
    """A copy with other fields."""
    return msgspec.structs.replace(task, **changes)


def _with_members(data: Raw, pointer: str, added: Mapping[str, Any]) -> Raw:
    """A task's data, an object, with further members."""
    try:
        members = msgspec.json.decode(data, type=dict[str, Raw])
    except msgspec.DecodeError as error:
        raise InvalidError("the data must be an object: more is added to it", field=pointer) from error
    return Raw(msgspec.json.encode({**members, **added}))


_STRATEGIES: Final[dict[str, Callable[[TaskSubmit, str, str, PlanningContext], Decomposed]]] = {
    "template": _template,
    "dataflow": _dataflow,
    "map_reduce": _map_reduce,
    "planner": _planner,
}
