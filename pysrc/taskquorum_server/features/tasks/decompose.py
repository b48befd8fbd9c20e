"""Expands one task into a graph, using one of four strategies: template, dataflow, map_reduce or planner.

This module does no I/O except through `PlanningContext`. The resulting graph is validated like a submitted graph, but with the
limits for generated graphs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Annotated, Any, Final, NamedTuple, Protocol

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, DAG_TASKS_MAX, PAYLOAD_BYTES_MAX
from taskquorum.common.reduce_trees import FAN_IN, parts_within, reducers_by_level
from taskquorum.errors import InvalidError
from taskquorum_server.features.documents.templates import PARAMETERS_MAX
from taskquorum_server.features.tasks.allowance import Allowance
from taskquorum_server.features.tasks.estimates import expected_ms
from taskquorum_server.features.tasks.graphs import (
    GENERATED,
    SUBMITTED,
    Fault,
    Faults,
    Graph,
    Limits,
    refuse,
)
from taskquorum_server.features.tasks.schema import DagSubmit, TaskSubmit
from taskquorum_server.http import json_pieces
from taskquorum_server.http.bodies import check_text, decode
from taskquorum_server.http.field_types import TEN_YEARS_MS, Artefacts, Costs, Name
from taskquorum_server.http.large_requests import memory_estimate
from taskquorum_server.process.turns import paced, pause, reserve
from taskquorum_server.scheduling.constants import SAMPLES_MIN

CHUNK_MS_MIN: Final = 5_000
"""Minimum duration of one map task. Shorter tasks would spend most of their time on overhead."""
OVERHEAD_MS: Final = 100
"""The overhead of one additional task: one or two log entries, a poll and the transfer of its inputs."""
OVERHEAD_SHARE: Final = 20
"""Work is only split into map tasks that each run for at least this many times OVERHEAD_MS."""
GAIN_MIN: Final = 0.15
"""The work is split only if that shortens the predicted makespan by at least this fraction."""
SLOTS_ASSUMED: Final = 8
"""Number of slots to plan for when no live agent can run the map tasks."""
ITEMS_MAX: Final = 1_000_000
ADDED_BYTES: Final = 64
"""The size of the fields that a map task gets beside its items."""
PLANNER_TYPE: Final = "plan"

Size = Annotated[int, Meta(ge=1, le=DAG_TASKS_MAX)]


class GraphLimits(Struct, forbid_unknown_fields=True, frozen=True):
    """Size limits for a generated graph, which override the defaults."""

    tasks: Size = GENERATED.tasks
    width: Size = GENERATED.width
    depth: Size = GENERATED.depth
    cost: Costs = {}

    def limits(self) -> Limits:
        return Limits(self.tasks, self.width, self.depth, self.cost)


class TemplateArgs(Struct, forbid_unknown_fields=True):
    """A stored template with its arguments."""

    template: Name
    args: Annotated[dict[str, Raw], Meta(max_length=PARAMETERS_MAX)] = {}
    limits: GraphLimits = GraphLimits()


class DataflowArgs(Struct, forbid_unknown_fields=True):
    """Arguments of the dataflow strategy: the wanted artefacts (`goal`), the available ones (`given`) and the tasks that can
    produce them.
    """

    goal: Annotated[Artefacts, Meta(min_length=1)]
    kinds: Annotated[list[TaskSubmit], Meta(min_length=1, max_length=DAG_TASKS_MAX)]
    given: Artefacts = []
    limits: GraphLimits = GraphLimits()


class Part(Struct, forbid_unknown_fields=True):
    """The `count` items of one map task, usually as a reference to a blob."""

    count: Annotated[int, Meta(ge=0, le=1 << 32)]
    items: Raw


class MapReduceArgs(Struct, forbid_unknown_fields=True):
    """Arguments of the map_reduce strategy. Each `map` task gets `{"items": […]}` in its data, and each `reduce` task gets up to
    eight results as inputs. A list that is too large for `items` is sent as `parts`.
    """

    map: TaskSubmit
    reduce: TaskSubmit
    items: Annotated[list[Raw], Meta(max_length=ITEMS_MAX)] | UnsetType = UNSET
    parts: Annotated[list[Part], Meta(max_length=DAG_TASKS_MAX)] = []
    limits: GraphLimits = GraphLimits()


class PlannerArgs(Struct, forbid_unknown_fields=True):
    """Arguments of the planner strategy. `planner` is the task that creates the graph; its data includes the original task and
    `limits`.
    """

    planner: TaskSubmit = msgspec.field(default_factory=lambda: TaskSubmit(task_type=PLANNER_TYPE))
    limits: GraphLimits = GraphLimits()


class PlanningContext(Protocol):
    """The data that decomposition strategies read from the node."""

    def template(self, tenant: str, name: str, args: Mapping[str, Raw], pointer: str) -> bytes:
        """Returns the graph submit that a stored template expands to. Raises ProblemError for `template` or `args` under
        `pointer`.
        """

    def currency(self) -> str:
        """Returns the currency in which the cluster counts money."""

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        """Returns how many such tasks could run at once, and the (duration in µs, size hint) of completed attempts."""

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> Sequence[Mapping[str, int]]:
        """Returns the expected cost of each task, as a map from unit (such as tokens or money) to amount.

        The amount is the 90th percentile of what tasks of the same type have cost. Units without data are omitted.
        """

    def ends_ms(self, tenant: str, graph: Graph) -> Sequence[int]:
        """Returns the earliest finish time of each task in a graph, in milliseconds from now."""


class Decomposed(NamedTuple):
    dag: DagSubmit
    """The graph's tasks, join policy and given artefacts. The id and labels still come from the original task."""
    limits: Limits = SUBMITTED
    generated: bool = False
    """True if a strategy generated the graph, and False if the client submitted it."""
    plans: bool = False
    """True if the graph has only a planner task, whose result supplies the real graph."""


def decompose(task: TaskSubmit, tenant: str, base: str, context: PlanningContext, allowance: Allowance) -> Decomposed:
    """Expands a task that has `decompose` into a graph. Raises ProblemError for an invalid argument."""
    assert task.decompose is not UNSET
    return _STRATEGIES[task.decompose.strategy](task, tenant, f"{base}/decompose/args", context, allowance)


def _arguments[T](task: TaskSubmit, kind: type[T], pointer: str, context: PlanningContext) -> T:
    assert task.decompose is not UNSET
    return decode(_DECODERS[kind], bytes(task.decompose.args), pointer, context.currency)  # type: ignore[no-any-return]


_DECODERS: Final[dict[type, msgspec.json.Decoder[Any]]] = {
    kind: msgspec.json.Decoder(kind) for kind in (TemplateArgs, DataflowArgs, MapReduceArgs, PlannerArgs, DagSubmit)
}


def _template(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext, allowance: Allowance) -> Decomposed:
    args = _arguments(task, TemplateArgs, pointer, context)
    body = context.template(tenant, args.template, args.args, pointer)
    allowance.charge(pointer, len(body))
    check_text(body, pointer)  # With its arguments inserted, the graph can nest deeper than the template or the arguments alone.
    return Decomposed(decode(_DECODERS[DagSubmit], body, pointer, context.currency), args.limits.limits(), generated=True)


def _dataflow(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext, allowance: Allowance) -> Decomposed:
    """Builds a graph by backward chaining: adds the producer of each wanted artefact, then the producers of its inputs."""
    args = _arguments(task, DataflowArgs, pointer, context)
    producers: dict[str, int] = {}
    faults = Faults()
    for position, kind in enumerate(paced(args.kinds)):
        for place, artefact in enumerate(kind.produces):
            if producers.setdefault(artefact, position) != position:
                detail = (
                    f"the artefact {artefact[:100]!r} is also produced by task #{producers[artefact]}. Give each artefact "
                    "only one producer"
                )
                faults.append(Fault("two_producers", f"{pointer}/kinds/{position}/produces/{place}", detail))
    wanted = [(artefact, f"{pointer}/goal/{place}") for place, artefact in enumerate(args.goal)]
    chosen: dict[int, None] = {}
    visited = set(args.given)
    while wanted:
        pause()
        artefact, where = wanted.pop()
        if artefact in visited:
            continue
        visited.add(artefact)
        producer = producers.get(artefact)
        if producer is None:
            faults.append(
                Fault(
                    "unreachable_input",
                    where,
                    f"no task produces the artefact {artefact[:100]!r}. Add a task that produces it, or list it in 'given'",
                )
            )
        elif producer not in chosen:
            chosen[producer] = None
            consumed = enumerate(args.kinds[producer].consumes)
            wanted += [(needed, f"{pointer}/kinds/{producer}/consumes/{place}") for place, needed in consumed]
    refuse(faults)
    dag = DagSubmit(tasks=[args.kinds[position] for position in sorted(chosen)], consumes=args.given)
    return Decomposed(dag, args.limits.limits(), generated=True)


def _map_reduce(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext, allowance: Allowance) -> Decomposed:
    """Splits the items evenly over map tasks, and combines their results with a tree of reduce tasks."""
    args = _arguments(task, MapReduceArgs, pointer, context)
    for name in ("map", "reduce"):
        if (given := getattr(args, name)).name or given.dependencies or given.id is not UNSET:
            raise InvalidError(
                f"the {name} task cannot set name, id or dependencies, because they are generated. Remove these fields",
                field=f"{pointer}/{name}",
            )
    if (args.items is UNSET) != bool(args.parts):
        raise InvalidError("map_reduce needs either items or parts. Pass the list as items", field=f"{pointer}/items")
    repeated = msgspec.json.encode([args.map, args.reduce])
    parts = args.parts if args.items is UNSET else _parts(args.items, args, len(repeated), tenant, context)
    allowance.charge(pointer, len(parts) * len(repeated))
    reserve(len(parts) * memory_estimate(repeated))
    tasks = []
    for number, part in enumerate(paced(parts)):
        added = {"items": part.items, "part": number, "parts": len(parts)}
        data = _with_members(args.map.task_data, f"{pointer}/map/task_data", added)
        expected = min(args.map.expected_ms * part.count, TEN_YEARS_MS)
        # The size hint allows later predictions to scale these tasks' run times by the number of items.
        tasks.append(_copy(args.map, name=f"map-{number}", task_data=data, size_hint=part.count, expected_ms=expected))
    level = 0
    names = [one.name for one in tasks]
    while level == 0 or len(names) > 1:
        above = []
        for number in paced(range(-(-len(names) // FAN_IN))):
            name = f"reduce-{level}-{number}"
            last = len(names) <= FAN_IN
            data = _with_members(args.reduce.task_data, f"{pointer}/reduce/task_data", {"level": level, "last": last})
            inputs = names[number * FAN_IN : (number + 1) * FAN_IN]
            tasks.append(_copy(args.reduce, name="reduce" if last else name, task_data=data, dependencies=inputs))
            above.append(tasks[-1].name)
        level = level + 1
        names = above
    return Decomposed(DagSubmit(tasks=tasks), args.limits.limits(), generated=True)


def _parts(items: list[Raw], args: MapReduceArgs, repeated_bytes: int, tenant: str, context: PlanningContext) -> list[Part]:
    """Splits the items evenly, and then each part further until it fits into a task's data."""
    slots, runs = context.runs(tenant, args.map)
    reduce_ms = expected_ms(args.reduce, context.runs(tenant, args.reduce)[1])[0]
    room = PAYLOAD_BYTES_MAX - len(args.map.task_data) - ADDED_BYTES
    for_size = len(list(_fitting(items, room))) - 1
    # Each map task gets a copy of the task data. The copies together must be no larger than a submitted graph may be.
    most = min(parts_within(args.limits.tasks, args.limits.width, args.limits.depth), BATCH_BODY_BYTES_MAX // repeated_bytes)
    count = part_count(len(items), whole_ms(args.map, runs, len(items)), reduce_ms, slots or SLOTS_ASSUMED, most - for_size)
    even = (items[len(items) * number // count : len(items) * (number + 1) // count] for number in range(count))
    return [Part(len(own), Raw(msgspec.json.encode(own))) for share in even for own in _fitting(share, room)]


def _fitting(items: list[Raw], room: int) -> Iterator[list[Raw]]:
    """Yields at least one run of consecutive items, each as long as fits into `room` bytes."""
    first = 0
    size = 0
    for position, item in enumerate(paced(items)):
        if position > first and size + len(item) + 1 > room:
            yield items[first:position]
            first = position
            size = 0
        size += len(item) + 1
    yield items[first:]


def whole_ms(task: TaskSubmit, runs: Sequence[tuple[int, int]], items: int) -> int:
    """Predicts how many milliseconds a single map task would need for all `items`.

    It uses the time per item of earlier map tasks if their sizes are known. Otherwise it assumes that each item takes as long as
    one typical task.
    """
    if not task.expected_ms and len(runs) >= SAMPLES_MIN and all(size for _, size in runs):
        return expected_ms(task, runs, items)[0]
    return expected_ms(task, runs)[0] * items


def part_count(items: int, whole_ms: int, reduce_ms: int, slots: int, parts_max: int) -> int:
    """Returns how many map tasks to split `items` into, given that a single task would take `whole_ms`.

    It uses one task per slot, but fewer if the tasks would be so short that their overhead dominates. Returns 1 unless splitting
    is predicted to save at least the fraction GAIN_MIN of the time.
    """
    part_ms_min = max(CHUNK_MS_MIN, OVERHEAD_SHARE * OVERHEAD_MS)
    parts = min(items, whole_ms // part_ms_min, slots, parts_max)
    if parts < 2:
        return 1
    if makespan_ms(parts, whole_ms, reduce_ms, slots) > (1 - GAIN_MIN) * makespan_ms(1, whole_ms, reduce_ms, slots):
        return 1
    return parts


def makespan_ms(parts: int, whole_ms: int, reduce_ms: int, slots: int) -> float:
    """Predicts the total time of a map and its reduce tree as max(critical path, work / slots), plus an overhead per task."""
    levels = reducers_by_level(parts)
    reducers = sum(levels)
    path = whole_ms / parts + len(levels) * reduce_ms
    return max(path, (whole_ms + reducers * reduce_ms) / max(1, slots)) + (parts + reducers) * OVERHEAD_MS


def _planner(task: TaskSubmit, tenant: str, pointer: str, context: PlanningContext, allowance: Allowance) -> Decomposed:
    args = _arguments(task, PlannerArgs, pointer, context)
    limits = msgspec.json.encode(args.limits)
    added = {"task_type": task.task_type, "task_data": task.task_data, "limits": Raw(limits)}
    data = _with_members(args.planner.task_data, f"{pointer}/planner/task_data", added)
    name = args.planner.name or PLANNER_TYPE
    return Decomposed(DagSubmit(tasks=[_copy(args.planner, name=name, task_data=data)]), plans=True)


def _copy(task: TaskSubmit, **changes: Any) -> TaskSubmit:
    return msgspec.structs.replace(task, **changes)


def _with_members(data: Raw, pointer: str, added: Mapping[str, Any]) -> Raw:
    """Adds fields to a task's data, which must be a JSON object. The existing JSON text is kept unchanged."""
    text = bytes(data)
    if not text.startswith(b"{"):
        raise InvalidError(
            "task_data must be a JSON object here, because the decomposition strategy adds fields to it", field=pointer
        )
    members = json_pieces.members(text)
    for name in added:
        if name in members:
            raise InvalidError(
                f"task_data cannot have the field {name!r}, because the strategy sets it. Use another name",
                field=f"{pointer}/{name}",
            )
    encoded = msgspec.json.encode(added)
    return Raw(b"%b,%b" % (text[:-1], encoded[1:]) if members else encoded)


_STRATEGIES: Final[dict[str, Callable[[TaskSubmit, str, str, PlanningContext, Allowance], Decomposed]]] = {
    "template": _template,
    "dataflow": _dataflow,
    "map_reduce": _map_reduce,
    "planner": _planner,
}
