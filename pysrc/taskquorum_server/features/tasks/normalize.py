"""From what a client submits to commands: ids, defaults, names resolved, everything checked that needs no state.

Pure: bytes and query in, commands or a ProblemError out. A DAG becomes one command, so it
enters whole or not at all.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.ids import is_uuid, new_task_id
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, BATCH_ITEMS_MAX, BODY_BYTES_MAX, DAG_TASKS_MAX, TENANT_BYTES_MAX
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._http import pack_uuids
from taskquorum_server.auth.tenancy import wrong_tenant
from taskquorum_server.features.tasks.decompose import Decomposed, PlanningContext, decompose
from taskquorum_server.features.tasks.graphs import Fault, Graph, Limits, admit, refuse, single_task_graph
from taskquorum_server.features.tasks.schema import DagSubmit, ExpandBody, HasTasks, Join, TaskSubmit
from taskquorum_server.features.tasks.specs import DEFAULT_RETRY, task_spec
from taskquorum_server.http.bodies import check_text, decode, strip_bom
from taskquorum_server.http.field_types import Artefacts, TaskType
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.units import wall_us

DEFAULT_TENANT: Final = "default"
_WHITE: Final = b" \t\r\n"


class _PlainTask(Struct, forbid_unknown_fields=True):
    """A task without any option, as most of a large array are. Whatever it accepts, `TaskSubmit` accepts too."""

    task_type: TaskType
    id: str | UnsetType = UNSET
    task_data: msgspec.Raw = msgspec.Raw(b"{}")


_decode_plain: Final = msgspec.json.Decoder(_PlainTask).decode
_task: Final = msgspec.json.Decoder(TaskSubmit)
_dag_body: Final = msgspec.json.Decoder(DagSubmit)
_probe: Final = msgspec.json.Decoder(HasTasks)
_array: Final = msgspec.json.Decoder(list[msgspec.Raw])


COMMANDS_BYTES_MAX: Final = 4 * BATCH_BODY_BYTES_MAX
"""Bytes of all commands from one array; a graph's labels are repeated in each of its tasks."""


class Submit(NamedTuple):
    """The command that a body becomes, and what its answer needs."""

    command: cmd.Grows
    task_id: str
    """Of the task, or of a DAG's parent."""
    children: list[tuple[str, str]] | None
    """(name, id) of a DAG's tasks, in the order sent; None for a single task."""
    base: str
    """JSON pointer of this item in the body."""
    tenant: str = DEFAULT_TENANT
    graph: Graph | None = None
    """Of a DAG, or of children that are added."""
    generated: bool = False
    """A strategy made the graph."""
    deadline: datetime | UnsetType = UNSET
    """Of the whole graph."""
    task: TaskSubmit | None = None
    """Of a single task; one object for all that differ in id and data alone."""


class CostEstimator(NamedTuple):
    """The budget of tasks that name none, and the source of their cost estimates."""

    tenant: str
    budget: str
    """"" for none."""
    context: PlanningContext | None

    def with_estimates(self, tasks: Sequence[TaskSubmit]) -> list[TaskSubmit]:
        """The tasks with estimated costs: as given, else what nine of ten of their type cost at most."""
        context = self.context
        if context is None:
            return list(tasks)
        positions = [
            index for index, task in enumerate(tasks) if self.budget or task.budget is not UNSET or task.quotas is not UNSET
        ]
        filled = list(tasks)
        for index, cost in zip(
            positions, context.costs(self.tenant, [tasks[index] for index in positions]) if positions else (), strict=True
        ):
            if more := {unit: amount for unit, amount in cost.items() if unit not in tasks[index].cost_estimate}:
                filled[index] = msgspec.structs.replace(tasks[index], cost_estimate={**tasks[index].cost_estimate, **more})
        return filled


def submit(body: bytes, idempotency_key: str, context: PlanningContext | None = None, caller_tenant: str | None = None) -> Submit:
    """A single task or a DAG. Without `context`, which strategies of decomposition need, only the form of `decompose` is
    checked, and the command must not be proposed. `caller_tenant` is the only tenant that the body may name, None for any."""
    body = strip_bom(body)
    check_text(body)
    return _item(body, idempotency_key, "", context, caller_tenant)


def array_items(body: bytes) -> list[bytes]:
    """The items of a JSON array, as their bytes. Raises for what is no array of 1 to 1,000 items."""
    body = strip_bom(body)
    try:
        items = decode(_array, body)
    except ProblemError:
        check_text(body)  # Its message may be more precise. A fault in one item alone does not affect the others.
        raise
    return _bounded([bytes(item) for item in items])


def ndjson_items(body: bytes) -> list[bytes]:
    """The lines of NDJSON that are not blank."""
    body = strip_bom(body)
    return _bounded([line for line in body.split(b"\n") if line.strip(_WHITE)])


def _bounded(items: list[bytes]) -> list[bytes]:
    if not items:
        raise InvalidError("there is no task in the body", code="empty")
    if len(items) > BATCH_ITEMS_MAX:
        raise InvalidError(f"at most {BATCH_ITEMS_MAX} items", code="too_many_items")
    return items


def batch(
    items: Sequence[bytes], context: PlanningContext | None = None, caller_tenant: str | None = None
) -> list[Submit | ProblemError]:
    """Each item alone: what is wrong with one does not touch the others."""
    results: list[Submit | ProblemError] = []
    bytes_left = COMMANDS_BYTES_MAX
    for position, item in enumerate(items):
        base = f"/{position}"
        try:
            if bytes_left < 0:
                raise ProblemError("too large together: send it in parts", status=413, code="payload_too_large", field=base)
            check_text(item, base)
            submit = _item(item, "", base, context, caller_tenant)
            bytes_left -= len(item) if submit.graph is None else len(cmd.encode(submit.command))
            results.append(submit)
        except ProblemError as problem:
            results.append(problem)
    return results


def item(body: bytes, base: str, context: PlanningContext | None, caller_tenant: str | None = None) -> Submit:
    """A task or DAG that stands at the JSON pointer `base` of a body that was checked. `caller_tenant` as in `submit`."""
    return _item(body, "", base, context, caller_tenant)


def _item(body: bytes, header_key: str, base: str, context: PlanningContext | None, caller_tenant: str | None = None) -> Submit:
    if (plain := _plain_submit(body, header_key, base, caller_tenant)) is not None:
        return plain
    if b'"tasks"' in body and decode(_probe, body, base).tasks is not UNSET:
        dag = decode(_dag_body, body, base)
        if caller_tenant is not None:
            dag.tenant = tenant_of(dag.tenant, base, caller_tenant)
        return _dag(dag, body, header_key, base, context)
    task = decode(_task, body, base)
    if caller_tenant is not None:
        task.tenant = tenant_of(task.tenant, base, caller_tenant)
    if task.decompose is not UNSET and context is not None:
        return _decomposed(task, body, header_key, base, context)
    return _single_task(task, body, header_key, base, context)


def _plain_submit(body: bytes, key: str, base: str, caller_tenant: str | None) -> Submit | None:
    """The command of a plain task, without a check of each field that it leaves out; None for any other body."""
    try:
        task = _decode_plain(body)
    except (msgspec.DecodeError, RecursionError):
        return None
    if len(body) > BODY_BYTES_MAX or "\0" in task.task_type:
        return None
    if task.id is UNSET:
        task_id = new_task_id()
    elif pack_uuids([task.id]) is None:
        return None
    else:
        task_id = task.id.lower()
    tenant = caller_tenant or DEFAULT_TENANT
    command = cmd.Submit(tenant, [cmd.TaskSpec(task_id, task.task_type, task.task_data, DEFAULT_RETRY)], key, body_hash(body))
    return Submit(command, task_id, None, base, tenant, None, False, UNSET, _bare_task(task.task_type))


@lru_cache(1024)
def _bare_task(task_type: str) -> TaskSubmit:
    return TaskSubmit(task_type)


_hash: Final = hashlib.blake2b(digest_size=16)


def body_hash(body: bytes) -> str:
    """What makes two submits the same: 32 hexadecimal digits over the bytes as they were sent."""
    digest = _hash.copy()  # Takes two thirds of the time of a new one.
    digest.update(body.strip(_WHITE))
    return digest.hexdigest()


def _idempotency_key(value: Any, header: str, base: str) -> str:
    if value is UNSET:
        return header
    if header and header != value:
        raise InvalidError("the body names another key than the header Idempotency-Key", field=f"{base}/idempotency_key")
    return str(value)


def tenant_of(name: str | UnsetType, base: str = "", caller_tenant: str | None = None) -> str:
    """The tenant that a body names, or `caller_tenant`, or `default`. Raises InvalidError for one that is too long,
    ForbiddenError for another than the caller's."""
    if caller_tenant is not None and name not in (UNSET, caller_tenant):
        raise wrong_tenant(f"{base}/tenant")
    if name is UNSET:
        return caller_tenant or DEFAULT_TENANT
    if len(name.encode()) > TENANT_BYTES_MAX:
        raise InvalidError(f"at most {TENANT_BYTES_MAX} bytes", field=f"{base}/tenant")
    return name


def _single_task(task: TaskSubmit, body: bytes, header_key: str, base: str, context: PlanningContext | None) -> Submit:
    task_id, dependencies = _task_ids(task, body, base)
    tenant = tenant_of(task.tenant, base)
    if task.budget is not UNSET or task.quotas is not UNSET:
        [task] = CostEstimator(tenant, "", context).with_estimates([task])
    spec = task_spec(task, task_id, dependencies, base)
    if context is not None and spec.deadline_wall_us:
        _predict([spec], single_task_graph(task, task_id, base), tenant, context)
    key = _idempotency_key(task.idempotency_key, header_key, base)
    return Submit(cmd.Submit(tenant, [spec], key, body_hash(body)), task_id, None, base, tenant, task=task)


def _predict(specs: Sequence[cmd.TaskSpec], graph: Graph, tenant: str, context: PlanningContext) -> None:
    """Says of tasks with a deadline when they will end at the earliest: the machine settles what cannot be kept."""
    due = [position for position, spec in enumerate(specs) if spec.deadline_wall_us]
    if due:
        ends_ms = context.ends_ms(tenant, graph)
        for position in due:
            specs[position].predicted_ms = ends_ms[position]


def _task_ids(task: TaskSubmit, body: bytes, base: str) -> tuple[str, list[str]]:
    """The id of a task that is no part of a DAG, and those of what it waits for."""
    if len(body) > BODY_BYTES_MAX:
        raise ProblemError(f"one task may have {BODY_BYTES_MAX} bytes", status=413, code="body_too_large", field=base or None)
    task_id = str(task.id).lower() if task.id is not UNSET else new_task_id()
    unique: dict[str, None] = {}
    for index, dependency in enumerate(task.dependencies):
        where = f"{base}/dependencies/{index}"
        if not is_uuid(dependency):
            raise InvalidError("not the id of a task (names count only inside a DAG)", code="unknown_dependency", field=where)
        if dependency.lower() == task_id:
            raise InvalidError("the task depends on itself", code="cycle", field=where, cycle=[task_id])
        unique[dependency.lower()] = None
    if task.name and is_uuid(task.name):
        raise InvalidError("a name must not look like a UUID", field=f"{base}/name")
    return task_id, list(unique)


def _dag(dag: DagSubmit, body: bytes, header_key: str, base: str, context: PlanningContext | None) -> Submit:
    return _graph(Decomposed(dag), body, _idempotency_key(dag.idempotency_key, header_key, base), base, context)


_CHILD_ONLY_FIELDS: Final = (
    "requirements", "not_before", "timeouts", "retry", "idempotent", "preemptible",
    "quotas", "reads", "writes", "conflict_policy", "negotiate",
)  # fmt: skip


def _decomposed(task: TaskSubmit, body: bytes, header_key: str, base: str, context: PlanningContext) -> Submit:
    """The task as the parent of its graph. What the task waits for, the graph's beginnings wait for."""
    refuse(
        [
            Fault("invalid", f"{base}/{name}", "belongs to the tasks that the graph is made of")
            for name in _CHILD_ONLY_FIELDS
            if getattr(task, name) not in (UNSET, False, [])
        ]
    )
    task_id, waits_for = _task_ids(task, body, base)
    tenant = tenant_of(task.tenant, base)
    decomposed = decompose(task, tenant, base, context)
    inherited = {
        name: getattr(task, name) for name in ("priority", "labels", "deadline", "budget") if getattr(task, name) is not UNSET
    }
    dag = msgspec.structs.replace(
        decomposed.dag, id=task_id, name=task.name, task_type=task.task_type, tenant=tenant, **inherited
    )
    parent = cmd.TaskSpec(
        task_id, task.task_type, task.task_data, DEFAULT_RETRY, size_hint=task.size_hint, expected_ms=task.expected_ms,
        cost_estimate=task.cost_estimate, consumes=task.consumes, produces=task.produces,
    )  # fmt: skip
    key = _idempotency_key(task.idempotency_key, header_key, base)
    return _graph(decomposed._replace(dag=dag), body, key, f"{base}/decompose/graph", context, parent, waits_for)


def _graph(
    decomposed: Decomposed,
    body: bytes,
    key: str,
    pointer: str,
    context: PlanningContext | None,
    parent: cmd.TaskSpec | None = None,
    root_dependencies: Sequence[str] = (),
) -> Submit:
    """One command for a parent and its tasks, which stand at the JSON pointer `pointer`."""
    dag = decomposed.dag
    tenant = tenant_of(dag.tenant, pointer)
    priority = 0 if dag.priority is UNSET else dag.priority
    labels = None if dag.labels is UNSET else dag.labels
    if labels and len(dag.tasks) * len(msgspec.json.encode(labels)) > BATCH_BODY_BYTES_MAX:
        raise ProblemError("too long for so many tasks", status=413, code="payload_too_large", field=f"{pointer}/labels")
    deadline = None if dag.deadline is UNSET else dag.deadline
    parent_id = str(dag.id).lower() if dag.id is not UNSET else new_task_id()
    tasks_sent = CostEstimator(tenant, "" if dag.budget is UNSET else dag.budget, context).with_estimates(dag.tasks)
    graph = admit(tasks_sent, parent_id, pointer, tenant=tenant, available=dag.consumes, limits=decomposed.limits)
    if parent is None:
        parent = cmd.TaskSpec(parent_id, dag.task_type, msgspec.Raw(b"{}"), DEFAULT_RETRY)
    parent.name, parent.priority, parent.join, parent.labels = dag.name, priority, _join(dag, pointer), labels or {}
    if dag.budget is not UNSET:
        parent.sharing = cmd.Sharing(budget=dag.budget)
    if deadline is not None:
        parent.deadline_wall_us = wall_us(deadline)
    specs = [parent]
    for position, task in enumerate(graph.tasks):
        waits_for = graph.dependencies(position)
        if not graph.internal[position]:
            waits_for += [other for other in root_dependencies if other not in waits_for]
        spec = task_spec(task, graph.ids[position], waits_for, f"{pointer}/tasks/{position}", priority, labels, deadline)
        spec.parent_id, spec.plans = parent_id, decomposed.plans
        specs.append(spec)
    if context is not None:
        _predict(specs[1:], graph, tenant, context)
    command = cmd.Submit(tenant, specs, key, body_hash(body))
    return Submit(command, parent_id, graph.children(), pointer, tenant, graph, decomposed.generated, dag.deadline)


class PlannedGraph(Struct, forbid_unknown_fields=True):
    """The result of a planning task."""

    tasks: Annotated[list[TaskSubmit], Meta(min_length=1, max_length=DAG_TASKS_MAX)]
    join: Join | UnsetType = UNSET
    consumes: Artefacts = []


_plan: Final = msgspec.json.Decoder(PlannedGraph)


def plan(result: bytes, complete: cmd.Complete, tenant: str, limits: Limits, pointer: str, estimator: CostEstimator) -> Submit:
    """The command that ends a planning task by the graph in its result, which stands at `pointer`. `complete` is its completion.
    Raises ProblemError for what is no graph, or none that may enter."""
    planned = decode(_plan, result, pointer)
    graph = admit(
        estimator.with_estimates(planned.tasks), complete.task_id.lower(), pointer, available=planned.consumes, limits=limits
    )
    join = None if planned.join is UNSET else _join_of(planned.join, pointer)
    command = cmd.Plan(msgspec.structs.replace(complete, result=None), _children(graph), join)
    return Submit(command, complete.task_id, graph.children(), pointer, tenant, graph, generated=True)


def _children(graph: Graph) -> list[cmd.TaskSpec]:
    """Tasks for a parent that is there already."""
    return [
        task_spec(task, graph.ids[position], graph.dependencies(position), graph.pointer(position))
        for position, task in enumerate(graph.tasks)
    ]


def expand(body: ExpandBody, text: bytes, task_id: str, key: str, estimator: CostEstimator) -> Submit:
    """Children that a running attempt adds to the task `task_id`. Of dependencies outside only their form is checked."""
    graph = admit(estimator.with_estimates(body.tasks), task_id, "", available=body.consumes)
    join = None if body.join is UNSET else _join_of(body.join, "")
    command = cmd.Expand(task_id, body.epoch, body.agent_id, _children(graph), join)
    if key:
        command.idempotency_key, command.body_hash = key, body_hash(text)
    return Submit(command, task_id, graph.children(), "", estimator.tenant, graph=graph)


def _join(dag: DagSubmit, base: str) -> cmd.Join:
    if dag.join is UNSET:
        return cmd.Join()
    join = _join_of(dag.join, base)
    if join.count > len(dag.tasks):
        raise InvalidError("count is larger than the number of tasks", field=f"{base}/join/count")
    return join


def _join_of(join: Join, base: str) -> cmd.Join:
    if join.policy != "quorum":
        if join.count is not UNSET:
            raise InvalidError("count belongs to the policy quorum", field=f"{base}/join/count")
        return cmd.Join(join.policy)
    if join.count is UNSET:
        raise InvalidError("a quorum needs a count", code="missing_field", field=f"{base}/join/count")
    return cmd.Join(join.policy, join.count)
