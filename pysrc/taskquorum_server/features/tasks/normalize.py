"""Converts submit bodies to commands: generates ids, applies defaults, resolves names and does all validation that needs no
state.

This module does no I/O. A graph becomes a single command, so it is accepted or rejected as a whole.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from taskquorum.common.ids import is_uuid, new_task_id
from taskquorum.common.protocol import (
    BATCH_BODY_BYTES_MAX,
    BATCH_ITEMS_MAX,
    BODY_BYTES_MAX,
    DAG_EDGES_MAX,
    DAG_TASKS_MAX,
    TENANT_BYTES_MAX,
)
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._http import json_digest, pack_uuids
from taskquorum_server.auth.tenancy import wrong_tenant
from taskquorum_server.features.sessions.commands import turn_of
from taskquorum_server.features.tasks.allowance import DEPENDENCY_BYTES, EXPANDED_BYTES_MAX, TASK_BYTES, Allowance
from taskquorum_server.features.tasks.decompose import Decomposed, PlanningContext, decompose
from taskquorum_server.features.tasks.fields import ONLY_ON_TURNS, AppliedFields
from taskquorum_server.features.tasks.graphs import Fault, Graph, Limits, admit, refuse, single_task_graph, too_many_dependencies
from taskquorum_server.features.tasks.idempotency import body_hash as body_hash
from taskquorum_server.features.tasks.schema import DagSubmit, ExpandBody, HasTasks, Join, PlanFaults, TaskSubmit
from taskquorum_server.features.tasks.specs import DEFAULT_RETRY, SPEC_FIELDS, cost_limits, merged_labels, task_spec
from taskquorum_server.http import json_pieces
from taskquorum_server.http.bodies import check_text, decode, strip_bom
from taskquorum_server.http.field_types import Artefacts, TaskType
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.units import wall_us
from taskquorum_server.process.turns import paced, pause, reserve

DEFAULT_TENANT: Final = "default"


class PlainTask(Struct, forbid_unknown_fields=True, gc=False):
    """Fast path for a task without options, which is typical of large arrays.

    `TaskSubmit` accepts everything that this accepts.
    """

    task_type: TaskType
    id: str | UnsetType = UNSET
    task_data: msgspec.Raw = msgspec.Raw(b"{}")


_PLAIN_SPEC: Final = cmd.TaskSpec("", "", msgspec.Raw(), DEFAULT_RETRY)
"""Tasks without options are copies of this spec, so that they share its empty lists and maps instead of allocating their own."""
decode_plain: Final = msgspec.json.Decoder(PlainTask).decode
_task: Final = msgspec.json.Decoder(TaskSubmit)
_dag_body: Final = msgspec.json.Decoder(DagSubmit)
_probe: Final = msgspec.json.Decoder(HasTasks)
_array: Final = msgspec.json.Decoder(list[msgspec.Raw])


_LINE: Final = re.compile(rb"[ \t\r\n]*+([^\n]++)")

_COPIES: Final = 8
"""Approximate number of copies of a command that are in memory while it is encoded and proposed."""
GROUP_BYTES: Final = 4 << 20
"""An array's items are proposed in groups. A group is complete once it reaches this size or `DAG_TASKS_MAX` tasks."""


class Submit(Struct, gc=False):
    """The command built from a submit body, with the data needed for the response."""

    command: cmd.Grows
    task_id: str
    """The id of the task, or of the graph's parent task."""
    children: list[tuple[str, str]] | None
    """The (name, id) of a graph's tasks in submit order, or None for a single task."""
    base: str
    """JSON pointer of this item in the body."""
    tenant: str = DEFAULT_TENANT
    graph: Graph | None = None
    """The validated graph, for a graph submit or for added children."""
    generated: bool = False
    """True if a decomposition strategy generated the graph."""
    deadline: datetime | UnsetType = UNSET
    """The deadline of the whole graph."""
    task: TaskSubmit | None = None
    """The decoded task of a single submit. Tasks that differ only in id and data may share one object."""
    text: bytes = b""
    """The JSON from which the command's `body_hash` was computed."""


class CostEstimator(NamedTuple):
    """Fills in missing cost estimates for tasks that use a budget or quota."""

    tenant: str
    budget: str
    """The default budget for tasks that name none. Empty if there is no default."""
    context: PlanningContext | None

    def with_estimates(self, tasks: Sequence[TaskSubmit]) -> list[TaskSubmit]:
        """Returns the tasks with each missing cost estimate set to the 90th-percentile cost of the task's type.

        No estimate is filled in above the task's own `max_cost`, because the task could then never start.
        """
        context = self.context
        if context is None:
            return list(tasks)
        positions = [
            index for index, task in enumerate(tasks) if self.budget or task.budget is not UNSET or task.quotas is not UNSET
        ]
        filled = list(tasks)
        for index, cost in zip(
            paced(positions), context.costs(self.tenant, [tasks[index] for index in positions]) if positions else (), strict=True
        ):
            given = tasks[index].cost_estimate
            most = cost_limits(tasks[index].max_cost)
            if more := {unit: min(amount, most.get(unit, amount)) for unit, amount in cost.items() if unit not in given}:
                filled[index] = replace(tasks[index], cost_estimate={**tasks[index].cost_estimate, **more})
        return filled


def submit(body: bytes, idempotency_key: str, context: PlanningContext | None = None, caller_tenant: str | None = None) -> Submit:
    """Converts the body of a single task or graph to a command.

    Decomposition strategies need `context`. Without it, only the syntax of `decompose` is checked, and the command must not be
    proposed. `caller_tenant` is the only tenant that the body may name, or None for any tenant.
    """
    body = strip_bom(body)
    check_text(body)
    return _item(body, idempotency_key, "", context, caller_tenant, Allowance())


def may_decompose(body: bytes) -> bool:
    """Returns whether a request may contain `decompose`, without decoding it.

    Decomposition reads templates and agents from this node's state, so the caller must first catch up with the leader.
    """
    return b'"decompose"' in body


def array_items(body: bytes) -> list[bytes]:
    """Splits a JSON array into the bytes of its items. Raises ProblemError unless the body is an array of 1 to 1,000 items."""
    body = strip_bom(body)
    if json_pieces.count(body) > BATCH_ITEMS_MAX:
        raise _too_many_items()
    try:
        items = decode(_array, body)
    except ProblemError:
        # Decoding failed, so run `check_text`, which may give a more precise error. It is not run first, because it would reject
        # the whole array for one bad item.
        check_text(body)
        raise
    return _bounded(list(map(bytes, items)))


def ndjson_items(body: bytes) -> list[bytes]:
    """Returns the non-blank lines of an NDJSON body."""
    body = strip_bom(body)
    lines = list[bytes]()
    end = 0
    while len(lines) <= BATCH_ITEMS_MAX and (line := _LINE.match(body, end)):
        lines.append(line[1])
        end = line.end()
    return _bounded(lines)


def _bounded(items: list[bytes]) -> list[bytes]:
    if not items:
        raise InvalidError('the body contains no tasks. Send at least one, such as {"task_type": "echo"}', code="empty")
    if len(items) > BATCH_ITEMS_MAX:
        raise _too_many_items()
    return items


def _too_many_items() -> ProblemError:
    return InvalidError(
        f"a request can submit at most {BATCH_ITEMS_MAX} items. Split them over several requests", code="too_many_items"
    )


def batch(
    items: Sequence[bytes],
    context: PlanningContext | None = None,
    caller_tenant: str | None = None,
    first: int = 0,
    allowance: Allowance | None = None,
) -> list[Submit | ProblemError]:
    """Returns a submit or an error for each item from position `first`, stopping when there are enough for one proposal."""
    allowance = allowance or Allowance()
    results: list[Submit | ProblemError] = []
    full_bytes = allowance.size_bytes + GROUP_BYTES
    full_tasks = allowance.tasks + DAG_TASKS_MAX
    for position in paced(range(first, len(items))):
        base = f"/{position}"
        try:
            check_text(items[position], base)
            results.append(_item(items[position], "", base, context, caller_tenant, allowance))
        except ProblemError as problem:
            # Drop the chained exceptions, whose tracebacks would keep the item in memory.
            problem.__cause__ = problem.__context__ = None
            results.append(problem.with_traceback(None))
        if full_bytes <= allowance.size_bytes <= EXPANDED_BYTES_MAX or allowance.tasks >= full_tasks:
            break
    return results


def item(body: bytes, base: str, context: PlanningContext | None, caller_tenant: str | None, allowance: Allowance) -> Submit:
    """Converts a task or graph at the JSON pointer `base` of a body that has passed `check_text`. See `submit` for
    `caller_tenant`.
    """
    return _item(body, "", base, context, caller_tenant, allowance)


def _item(
    body: bytes, header_key: str, base: str, context: PlanningContext | None, caller_tenant: str | None, allowance: Allowance
) -> Submit:
    allowance.charge(base, len(body), 1)
    if (plain := _submit_if_plain(body, header_key, base, caller_tenant)) is not None:
        return plain
    currency = None if context is None else context.currency
    if b'"tasks"' in body and decode(_probe, body, base).tasks is not UNSET:
        dag = decode(_dag_body, body, base, currency)
        if caller_tenant is not None:
            dag.tenant = tenant_of(dag.tenant, base, caller_tenant)
        return _graph(Decomposed(dag), body, _idempotency_key(dag.idempotency_key, header_key, base), base, context, allowance)
    task = decode(_task, body, base, currency)
    if caller_tenant is not None:
        task.tenant = tenant_of(task.tenant, base, caller_tenant)
    if task.decompose is not UNSET and context is not None:
        return _decomposed(task, body, header_key, base, context, allowance)
    return _single_task(task, body, header_key, base, context)


def _submit_if_plain(body: bytes, key: str, base: str, caller_tenant: str | None) -> Submit | None:
    """Builds the command for a task without options, skipping the checks of absent fields. Returns None for any other body."""
    if len(body) > BODY_BYTES_MAX:
        return None
    try:
        task = decode_plain(body)
    except msgspec.DecodeError, RecursionError:
        return None
    if "\0" in task.task_type:
        return None
    if task.id is UNSET:
        task_id = new_task_id()
    elif pack_uuids([task.id]) is None:
        return None
    else:
        task_id = task.id.lower()
    return plain_submit(task, task_id, body, key, base, caller_tenant or DEFAULT_TENANT)


def plain_submit(task: PlainTask, task_id: str, body: bytes, key: str, base: str, tenant: str) -> Submit:
    """Builds the submit for a valid task without options, which was decoded from `body`."""
    digest = json_digest(body)  # Equals `body_hash`, because the body has no byte order mark.
    command = plain_command(task, task_id, tenant, key, digest)
    return Submit(command, task_id, None, base, tenant, None, False, UNSET, bare_task(task.task_type), body)


def plain_command(task: PlainTask, task_id: str, tenant: str, key: str, digest: str) -> cmd.Submit:
    return cmd.Submit(
        tenant,
        (replace(_PLAIN_SPEC, id=task_id, task_type=task.task_type, payload=task.task_data),),
        idempotency_key=key,
        body_hash=digest,
    )


@lru_cache(1024)
def bare_task(task_type: str) -> TaskSubmit:
    return TaskSubmit(task_type)


def _idempotency_key(value: Any, header: str, base: str) -> str:
    if value is UNSET:
        return header
    if header and header != value:
        raise InvalidError(
            "idempotency_key in the body differs from the Idempotency-Key header. Send only one, or the same key in both",
            field=f"{base}/idempotency_key",
        )
    return str(value)


def tenant_of(name: str | UnsetType, base: str = "", caller_tenant: str | None = None) -> str:
    """Returns the tenant named in a body, falling back to `caller_tenant` and then to `default`.

    Raises InvalidError if the name is too long, and ForbiddenError if it is not the caller's tenant.
    """
    if caller_tenant is not None and name not in (UNSET, caller_tenant):
        raise wrong_tenant(f"{base}/tenant")
    if name is UNSET:
        return caller_tenant or DEFAULT_TENANT
    if len(name.encode()) > TENANT_BYTES_MAX:
        raise InvalidError(f"tenant must have at most {TENANT_BYTES_MAX} bytes, got {len(name.encode())}", field=f"{base}/tenant")
    return name


_SINGLE: Final = AppliedFields(
    SPEC_FIELDS | {"id", "tenant", "idempotency_key", "decompose", "session", "when_busy", "session_title"},
    "{name} cannot be set on a single task. Remove the field",
)


def _single_task(task: TaskSubmit, body: bytes, header_key: str, base: str, context: PlanningContext | None) -> Submit:
    _SINGLE.check(task, base)
    task_id, dependencies = _task_ids(task, body, base)
    tenant = tenant_of(task.tenant, base)
    if task.budget is not UNSET or task.quotas is not UNSET:
        [task] = CostEstimator(tenant, "", context).with_estimates([task])
    spec = task_spec(task, task_id, dependencies, base)
    if context is not None and spec.deadline_wall_us:
        _predict([spec], single_task_graph(task, task_id, base), tenant, context)
    key = _idempotency_key(task.idempotency_key, header_key, base)
    command = cmd.Submit(tenant, [spec], idempotency_key=key, body_hash=body_hash(body), turn=turn_of(task, base))
    return Submit(command, task_id, None, base, tenant, task=task, text=body)


def _predict(specs: Sequence[cmd.TaskSpec], graph: Graph, tenant: str, context: PlanningContext) -> None:
    """Sets the earliest predicted finish time of each task with a deadline, so that the state machine can detect impossible
    deadlines.
    """
    due = [position for position, spec in enumerate(specs) if spec.deadline_wall_us]
    if due:
        ends_ms = context.ends_ms(tenant, graph)
        for position in due:
            specs[position].predicted_ms = ends_ms[position]


def _task_ids(task: TaskSubmit, body: bytes, base: str) -> tuple[str, list[str]]:
    """Validates a task that is not part of a graph, and returns its id and the ids of its dependencies."""
    has_large_arguments = task.decompose is not UNSET and len(task.task_data) <= BODY_BYTES_MAX
    bytes_max = BATCH_BODY_BYTES_MAX if has_large_arguments else BODY_BYTES_MAX
    if len(body) > bytes_max:
        raise ProblemError(
            f"the task has {len(body)} bytes, but the limit is {bytes_max} bytes. Upload large data as a blob "
            "(docs/guides/files.md)",
            status=413,
            code="body_too_large",
            field=base or None,
        )
    task_id = str(task.id).lower() if task.id is not UNSET else new_task_id()
    unique: dict[str, None] = {}
    for index, dependency in enumerate(paced(task.dependencies)):
        where = f"{base}/dependencies/{index}"
        if not is_uuid(dependency):
            raise InvalidError(
                f"a dependency must be the id of a task, got {dependency[:100]!r}. Names can be used only between the "
                "tasks of one graph",
                code="unknown_dependency",
                field=where,
            )
        if dependency.lower() == task_id:
            raise InvalidError(
                "the task depends on itself. Remove its own id from dependencies", code="cycle", field=where, cycle=[task_id]
            )
        unique[dependency.lower()] = None
    if task.name and is_uuid(task.name):
        raise InvalidError(
            f"the task name {task.name!r} looks like a UUID and could be mistaken for an id. Choose another name, or send "
            "it as 'id'",
            field=f"{base}/name",
        )
    return task_id, list(unique)


_COPIED_TO_GRAPH: Final = ("task_type", "name", "priority", "labels", "deadline", "budget", "max_cost")
_COPIED_TO_PARENT: Final = (
    "on_dependency_failure", "optional", "size_hint", "expected_ms", "cost_estimate", "consumes", "produces",
)  # fmt: skip
_DECOMPOSED: Final = AppliedFields(
    {*_COPIED_TO_GRAPH, *_COPIED_TO_PARENT, "id", "task_data", "dependencies", "tenant", "idempotency_key", "decompose"},
    "{name} cannot be set on a task with decompose. Set it on the generated graph's tasks instead",
    ONLY_ON_TURNS,
)


def _decomposed(
    task: TaskSubmit, body: bytes, header_key: str, base: str, context: PlanningContext, allowance: Allowance
) -> Submit:
    """Expands a task into a graph with the task as its parent.

    The graph's first tasks inherit the task's `dependencies` and `on_dependency_failure`.
    """
    refuse([Fault("invalid", pointer, detail) for pointer, detail in _DECOMPOSED.rejected(task, base)])
    task_id, waits_for = _task_ids(task, body, base)
    tenant = tenant_of(task.tenant, base)
    decomposed = decompose(task, tenant, base, context, allowance)
    of_graph = {name: value for name in _COPIED_TO_GRAPH if (value := getattr(task, name)) not in (UNSET, "")}
    dag = replace(decomposed.dag, id=task_id, tenant=tenant, **of_graph)
    dag.labels = merged_labels(decomposed.dag.labels or {}, task.labels or {})
    of_parent = {name: getattr(task, name) for name in _COPIED_TO_PARENT}
    parent = cmd.TaskSpec(task_id, task.task_type, task.task_data, DEFAULT_RETRY, **of_parent)
    key = _idempotency_key(task.idempotency_key, header_key, base)
    return _graph(decomposed._replace(dag=dag), body, key, f"{base}/decompose/graph", context, allowance, parent, waits_for)


def _graph(
    decomposed: Decomposed,
    body: bytes,
    key: str,
    pointer: str,
    context: PlanningContext | None,
    allowance: Allowance,
    parent: cmd.TaskSpec | None = None,
    root_dependencies: Sequence[str] = (),
) -> Submit:
    """Builds one command for a parent and its tasks. `pointer` is the graph's JSON pointer in the request body."""
    dag = decomposed.dag
    _refuse_reported(dag.faults)
    tenant = tenant_of(dag.tenant, pointer)
    priority = 0 if dag.priority is UNSET else dag.priority
    labels = None if dag.labels is UNSET else dag.labels
    labels_bytes = len(dag.tasks) * len(msgspec.json.encode(labels)) if labels else 0
    if labels_bytes > BATCH_BODY_BYTES_MAX:
        detail = (
            f"copying the graph's labels to each task takes {labels_bytes} bytes, but the limit is {BATCH_BODY_BYTES_MAX}. "
            "Use fewer or shorter labels"
        )
        raise ProblemError(detail, status=413, code="payload_too_large", field=f"{pointer}/labels")
    allowance.charge(pointer, labels_bytes + len(dag.tasks) * TASK_BYTES, len(dag.tasks))
    allowance.charge_requirements(f"{pointer}/tasks", dag.tasks)
    reserve(_COPIES * labels_bytes)
    deadline = None if dag.deadline is UNSET else dag.deadline
    parent_id = str(dag.id).lower() if dag.id is not UNSET else new_task_id()
    tasks_sent = CostEstimator(tenant, "" if dag.budget is UNSET else dag.budget, context).with_estimates(dag.tasks)
    graph = admit(tasks_sent, parent_id, pointer, tenant=tenant, available=dag.consumes, limits=decomposed.limits)
    # Count the dependencies. If the graph was generated from a task, that task's own dependencies are copied to every task that
    # has no dependency within the graph.
    edges = sum(len(own) or len(root_dependencies) for own in graph.internal) + sum(map(len, graph.external))
    if edges > DAG_EDGES_MAX:
        refuse([too_many_dependencies(f"{pointer}/tasks")])
    allowance.charge(pointer, edges * DEPENDENCY_BYTES)
    reserve(_COPIES * edges * DEPENDENCY_BYTES)
    if parent is None:
        parent = cmd.TaskSpec(parent_id, dag.task_type, msgspec.Raw(b"{}"), DEFAULT_RETRY)
    _describe_parent(parent, dag, pointer)
    if not graph.tasks:
        parent.dependencies = root_dependencies
    specs = [parent]
    for position, task in enumerate(paced(graph.tasks)):
        where = graph.pointer(position)
        spec = task_spec(task, graph.ids[position], graph.dependencies(position), where, priority, labels, deadline)
        if root_dependencies and not graph.internal[position]:
            _inherit_dependencies(spec, root_dependencies, parent.on_dependency_failure, where)
        spec.parent_id = parent_id
        spec.plans = decomposed.plans
        specs.append(spec)
    if context is not None:
        _predict(specs[1:], graph, tenant, context)
    pause()
    command = cmd.Submit(tenant, specs, idempotency_key=key, body_hash=body_hash(body))
    pause()
    return Submit(command, parent_id, graph.children(), pointer, tenant, graph, decomposed.generated, dag.deadline, text=body)


def _describe_parent(parent: cmd.TaskSpec, dag: DagSubmit, pointer: str) -> None:
    """Gives the spec of a graph's parent the fields of the graph."""
    parent.name = dag.name
    parent.priority = 0 if dag.priority is UNSET else dag.priority
    parent.join = _join(dag, pointer)
    parent.labels = {} if dag.labels is UNSET else dag.labels
    if dag.budget is not UNSET or dag.max_cost is not UNSET:
        parent.sharing = cmd.Sharing(budget="" if dag.budget is UNSET else dag.budget, max_cost=cost_limits(dag.max_cost))
    if dag.deadline is not UNSET:
        parent.deadline_wall_us = wall_us(dag.deadline)


def _refuse_reported(faults: Sequence[str]) -> None:
    """Refuses a plan in which its sender has already found faults."""
    refuse([Fault("invalid", "", detail) for detail in faults])


def _inherit_dependencies(spec: cmd.TaskSpec, dependencies: Sequence[str], policy: str, pointer: str) -> None:
    """Gives one of a generated graph's first tasks the dependencies of its parent, and the parent's policy for their failure."""
    if policy not in ("fail", spec.on_dependency_failure):
        # A task has one policy for all its dependencies, so the parent's policy would also replace the task's own.
        if spec.on_dependency_failure != "fail" or not set(spec.dependencies).issubset(dependencies):
            raise InvalidError(
                f"on_dependency_failure is {policy!r} on the task with decompose, but {spec.on_dependency_failure!r} on a "
                "generated task that inherits its dependencies. Set the same value on both",
                field=f"{pointer}/on_dependency_failure",
            )
        spec.on_dependency_failure = policy
    spec.dependencies = list(dict.fromkeys([*spec.dependencies, *dependencies]))


class PlannedGraph(Struct, forbid_unknown_fields=True):
    """The result of a planning task."""

    tasks: Annotated[list[TaskSubmit], Meta(max_length=DAG_TASKS_MAX)]
    join: Join | UnsetType = UNSET
    consumes: Artefacts = []
    faults: PlanFaults = []


_plan: Final = msgspec.json.Decoder(PlannedGraph)


def plan(result: bytes, complete: cmd.Complete, tenant: str, limits: Limits, pointer: str, estimator: CostEstimator) -> Submit:
    """Builds the command that completes a planning task and adds the graph in its result.

    `complete` is the task's completion, and `pointer` is the result's JSON pointer. Raises ProblemError unless the result is a
    valid graph.
    """
    planned = decode(_plan, result, pointer, None if estimator.context is None else estimator.context.currency)
    _refuse_reported(planned.faults)
    graph = admit(
        estimator.with_estimates(planned.tasks), complete.task_id.lower(), pointer, available=planned.consumes, limits=limits
    )
    join = _added_join(planned.join, graph)
    command = cmd.Plan(replace(complete, result=None), _children(graph), join=join)
    return Submit(command, complete.task_id, graph.children(), pointer, tenant, graph, generated=True)


def awaited_graph(dag: DagSubmit, estimator: CostEstimator) -> tuple[cmd.TaskSpec, list[cmd.TaskSpec]]:
    """Returns the specs of the parent and the members of a graph that a task awaits. Raises ProblemError if it is invalid."""
    _refuse_reported(dag.faults)
    identified = [f"/tasks/{position}/id" for position, task in enumerate(dag.tasks) if task.id is not UNSET]
    identified += [f"/{name}" for name in ("id", "idempotency_key") if getattr(dag, name) is not UNSET]
    refuse([Fault("invalid", field, "an awaited graph is identified by its step. Remove this field") for field in identified])
    if dag.tenant not in (UNSET, estimator.tenant):
        raise InvalidError("an awaited graph belongs to the tenant of its caller. Remove this field", field="/tenant")
    parent = cmd.TaskSpec(new_task_id(), dag.task_type, msgspec.Raw(b"{}"), DEFAULT_RETRY)
    graph = admit(estimator.with_estimates(dag.tasks), parent.id, "", tenant=estimator.tenant, available=dag.consumes)
    _describe_parent(parent, dag, "")
    parent.has_priority = dag.priority is not UNSET
    return parent, _children(graph)


def _children(graph: Graph) -> list[cmd.TaskSpec]:
    """Builds the specs of children that are added to an existing parent."""
    Allowance().charge_requirements(f"{graph.base}/tasks", graph.tasks)
    return [
        task_spec(task, graph.ids[position], graph.dependencies(position), graph.pointer(position))
        for position, task in enumerate(paced(graph.tasks))
    ]


def expand(body: ExpandBody, task_id: str, key: str, estimator: CostEstimator) -> Submit:
    """Builds the command that adds children to the running task `task_id`.

    For dependencies on tasks outside the new children, only the format of the id is checked here.
    """
    graph = admit(estimator.with_estimates(body.tasks), task_id, "", available=body.consumes)
    command = cmd.Expand(
        task_id, body.epoch, body.agent_id, _children(graph), join=_added_join(body.join, graph), idempotency_key=key
    )
    command.effects_in_doubt = [cmd.EffectInDoubt(name=kept.name, digest=kept.digest) for kept in body.effects_in_doubt]
    return Submit(command, task_id, graph.children(), "", estimator.tenant, graph=graph)


def _added_join(join: Join | UnsetType, graph: Graph) -> cmd.Join | None:
    checked = None if join is UNSET else _join_of(join, graph.base)
    return checked if graph.tasks else None  # A request that adds no tasks must not change the parent's join policy.


def _join(dag: DagSubmit, base: str) -> cmd.Join:
    if dag.join is UNSET:
        return cmd.Join()
    join = _join_of(dag.join, base)
    if join.count > len(dag.tasks):
        raise InvalidError(
            f"join.count must be at most the number of tasks ({len(dag.tasks)}), got {join.count}", field=f"{base}/join/count"
        )
    return join if dag.tasks else cmd.Join()  # An empty graph completes immediately, even with the join policy `any`.


def _join_of(join: Join, base: str) -> cmd.Join:
    if join.policy != "quorum":
        if join.count is not UNSET:
            raise InvalidError(
                f"join.count can be used only with the policy 'quorum', not with {join.policy!r}. Remove count, or change "
                "the policy",
                field=f"{base}/join/count",
            )
        return cmd.Join(policy=join.policy)
    if join.count is UNSET:
        raise InvalidError(
            "the join policy 'quorum' needs a count. Set it to the number of tasks that must complete",
            code="missing_field",
            field=f"{base}/join/count",
        )
    return cmd.Join(policy=join.policy, count=join.count)
