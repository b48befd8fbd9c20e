"""Handles transactions, which combine conditions and operations on keys, tasks, locks and budgets into one command.

Each operation is validated and encoded like the equivalent single request, and the state machine applies all of them or none.
`_STEPS` has one entry per kind of operation, which encodes it and renders its outcome.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from functools import cache, partial
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

import msgspec
from msgspec import UNSET, Raw, UnsetType

from taskquorum.common.protocol import ATTEMPT_HEADER, OVERTAKEN_HEADER, SETTLE_HEADER, STATUSES, WRITER_HEADER
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.agents.commands import complete_command
from taskquorum_server.features.locks.commands import acquire_command, grant_answer, lock_owner
from taskquorum_server.features.state.keys import check_key, check_value, written
from taskquorum_server.features.state.schema import (
    AcquireStep,
    CancelStep,
    CompleteStep,
    Condition,
    DeleteStep,
    GetStep,
    Operation,
    PutStep,
    ReleaseStep,
    ReserveStep,
    Transaction,
)
from taskquorum_server.features.tasks import normalize, preview
from taskquorum_server.features.tasks.allowance import TRANSACTION_TASKS_MAX, Allowance
from taskquorum_server.features.tasks.idempotency import Hashed, body_hash, idempotency_key, with_both_hashes
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.features.tasks.submitting import body_field, submitted
from taskquorum_server.http import json_pieces, problems
from taskquorum_server.http.call import Call, checked_task_id
from taskquorum_server.http.routing import Router
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.process.turns import paced

_transaction: Final = msgspec.json.Decoder(Transaction)
_ATTEMPT: Final = re.compile(r"([0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}):([0-9]{1,9})(?::([0-9]{1,9}))?")


class Step(NamedTuple):
    """One operation of a transaction: its command, its JSON pointer in the body, and a function that renders its outcome."""

    command: cmd.Command
    pointer: str
    show: Callable[[Outcome], dict[str, Any]]
    field: Callable[[str], str | None]
    """Maps a field that the state machine reports in the command to the matching JSON pointer in the request body."""
    hashed: Hashed | None = None
    """For a submit operation, the command and the body that is hashed to recognize a retry. None for other operations."""


def _revision_condition(revision: int | UnsetType) -> cmd.KeyCondition | None:
    if revision is UNSET:
        return None
    return cmd.KeyCondition(revision=revision) if revision else cmd.KeyCondition(absent=True)


def _put(call: Call, body: PutStep, tenant: str, pointer: str) -> Step:
    key = check_key(body.key, f"{pointer}/key")
    value = check_value(body.value, f"{pointer}/value")
    lease = "" if body.lease is UNSET else body.lease
    command = cmd.PutKey(tenant, key, value, lease=lease, condition=_revision_condition(body.if_revision))
    return _step(command, pointer, lambda outcome: written(key, outcome))


def _delete(call: Call, body: DeleteStep, tenant: str, pointer: str) -> Step:
    key = check_key(body.key, f"{pointer}/key")
    command = cmd.DeleteKey(tenant, key, condition=_revision_condition(body.if_revision))
    return _step(command, pointer, lambda outcome: {"key": key, "revision": outcome.revision})


def _get(call: Call, body: GetStep, tenant: str, pointer: str) -> Step:
    key = check_key(body.key, f"{pointer}/key")

    def show(outcome: Outcome) -> dict[str, Any]:
        _, _, _, value, lease = outcome.of_transaction or (False, 0, (), b"", "")
        return {**written(key, outcome), "value": Raw(value or b"null"), "lease": lease or None}

    return _step(cmd.GetKey(tenant, key), pointer, show)


def _submit(
    call: Call, body: Raw, tenant: str, pointer: str, planning: NodeContext, check_room: Callable[[], None], allowance: Allowance
) -> Step:
    check_room()
    item = normalize.item(_with_tenant(bytes(body), tenant), pointer, planning, call.tenant, allowance)
    if item.tenant != tenant:
        raise InvalidError(
            f"the task's tenant must be the transaction's tenant {tenant!r}, got {item.tenant!r}", field=f"{pointer}/tenant"
        )
    warnings = preview.find_warnings(planning.estimates, item, None)
    return Step(
        item.command,
        pointer,
        lambda outcome: submitted(call.state, item, outcome, warnings),
        lambda field: body_field(item, field),
        Hashed(item.command, item.text),
    )


def _with_tenant(body: bytes, tenant: str) -> bytes:
    """Adds the transaction's tenant to a submit body that does not name one."""
    if tenant == normalize.DEFAULT_TENANT or not body.startswith(b"{"):
        return body
    # A body with this many fields is invalid anyway, so add the tenant without parsing it.
    if json_pieces.count(body) > len(TaskSubmit.__struct_fields__):
        return b'{"tenant":%b,%b' % (msgspec.json.encode(tenant), body[1:])
    members = json_pieces.members(body)
    return body if "tenant" in members else msgspec.json.encode({"tenant": tenant, **members})


def _cancel(call: Call, body: CancelStep, tenant: str, pointer: str) -> Step:
    return _step(cmd.Cancel(body.id, kill=body.mode == "kill", grace_ms=body.grace_ms), pointer, _state(body.id))


def _complete(call: Call, body: CompleteStep, tenant: str, pointer: str) -> Step:
    return _step(complete_command(body.agent_id, body.id, body, f"{pointer}/result"), pointer, _state(body.id))


def _acquire(call: Call, body: AcquireStep, tenant: str, pointer: str) -> Step:
    if body.wait_ms:
        raise InvalidError(
            "a transaction cannot wait for a lock. Remove wait_ms, or acquire the lock in a separate request",
            field=f"{pointer}/wait_ms",
        )
    return _step(acquire_command(tenant, body.name, body, pointer), pointer, grant_answer)


def _release(call: Call, body: ReleaseStep, tenant: str, pointer: str) -> Step:
    command = cmd.ReleaseLock(tenant, body.name, body.token, owner=lock_owner(body, pointer))
    return _step(command, pointer, lambda outcome: {"token": body.token, "revision": outcome.revision})


def _reserve(call: Call, body: ReserveStep, tenant: str, pointer: str) -> Step:
    return _step(cmd.Spend(body.id, body.epoch, body.agent_id, body.cost), pointer, _state(body.id))


def _step(command: cmd.Command, pointer: str, show: Callable[[Outcome], dict[str, Any]]) -> Step:
    return Step(command, pointer, show, lambda field: pointer + field)


def _state(task_id: str) -> Callable[[Outcome], dict[str, Any]]:
    return lambda outcome: {"id": task_id.lower(), "status": STATUSES[outcome.status], "epoch": outcome.epoch}


_STEPS: Final[dict[str, Callable[..., Step]]] = {
    "put": _put,
    "delete": _delete,
    "get": _get,
    "submit": _submit,
    "cancel": _cancel,
    "complete": _complete,
    "acquire": _acquire,
    "release": _release,
    "reserve": _reserve,
}


_EQUIVALENT_CALLS: Final = {
    "put": "put_key",
    "delete": "delete_key",
    "get": "get_key",
    "submit": "submit_task",
    "cancel": "cancel_task",
    "complete": "complete_task",
    "acquire": "acquire_lock",
    "release": "release_lock",
    "reserve": "reserve_budget",
}
"""The route that is equivalent to each operation. The operation requires that route's permission too."""

_SUBJECTS: Final = ("key", "task", "lock", "budget")


def _steps(
    call: Call, operations: Sequence[Operation], tenant: str, side: str, router: Router, submit: Callable[..., Step]
) -> list[Step]:
    steps = []
    for position, operation in enumerate(paced(operations)):
        pointer = f"/{side}/{position}"
        names = [name for name in _STEPS if getattr(operation, name) is not UNSET]
        try:
            if len(names) != 1:
                raise InvalidError("an operation must have exactly one of the fields " + ", ".join(_STEPS), field=pointer)
            [name] = names
            router.permissions[_EQUIVALENT_CALLS[name]].check(call.principal)
            arguments = (call, getattr(operation, name), tenant, f"{pointer}/{name}")
            steps.append(submit(*arguments) if name == "submit" else _STEPS[name](*arguments))
        except ProblemError as problem:
            problem.extra["index"] = position
            raise
    return steps


def _condition(condition: Condition, pointer: str, hidden: Collection[str]) -> cmd.TxnCondition:
    subjects = {name: getattr(condition, name) for name in _SUBJECTS if getattr(condition, name) is not UNSET}
    if len(subjects) != 1:
        raise InvalidError("a condition must have exactly one of the fields " + ", ".join(_SUBJECTS), field=pointer)
    if "key" in subjects:
        check_key(subjects["key"], f"{pointer}/key")
    if subjects.get("task") in hidden:
        subjects["task"] = tenancy.NO_TASK_ID
    return cmd.TxnCondition(cmd.TxnSubject(**subjects), condition.field, condition.op, condition.value)


async def transact(call: Call, router: Router, planning: NodeContext, room: Room) -> None:
    """Runs one branch of a transaction atomically."""
    text = call.request.body
    body = call.decode(_transaction)
    if normalize.may_decompose(text):
        await call.catch_up()
    tasks = [condition.task for condition in body.conditions if condition.task is not UNSET]
    completes_task = any(operation.complete is not UNSET for operation in (*body.then, *body.otherwise))
    is_from_task = completes_task or WRITER_HEADER.lower() in call.request.headers
    check_room = cache(partial(room.check_follow_up if is_from_task else room.check_submit, text))
    submit = partial(_submit, planning=planning, check_room=check_room, allowance=Allowance(TRANSACTION_TASKS_MAX))
    tenancy.find_hidden_tasks(call, tasks, lambda hidden: _transact(call, text, body, hidden, router, submit))


def _transact(
    call: Call, text: bytes, body: Transaction, hidden: Collection[str], router: Router, submit: Callable[..., Step]
) -> None:
    """Proposes the transaction. `hidden` lists other tenants' tasks, which conditions treat as nonexistent."""
    tenant = normalize.tenant_of(body.tenant, "", call.tenant)
    sides = {
        "then": _steps(call, body.then, tenant, "then", router, submit),
        "else": _steps(call, body.otherwise, tenant, "else", router, submit),
    }
    command = cmd.Txn(
        tenant,
        conditions=[_condition(condition, f"/if/{position}", hidden) for position, condition in enumerate(body.conditions)],
        then=[cmd.step_of(step.command) for step in sides["then"]],
        otherwise=[cmd.step_of(step.command) for step in sides["else"]],
    )
    if writer := call.request.headers.get(WRITER_HEADER.lower()):
        command.writer = checked_task_id(writer)
        command.settles_reads = call.request.headers.get(SETTLE_HEADER.lower()) == "true"
    if attempt := call.request.headers.get(ATTEMPT_HEADER.lower()):
        command.sender, command.sender_epoch, command.sender_step = _attempt(attempt)
    if overtaken := call.request.headers.get(OVERTAKEN_HEADER.lower()):
        command.overtaken_keys = [unquote(key) for key in overtaken.split(",")]
    hashed = [step.hashed for steps in sides.values() for step in steps if step.hashed is not None]
    if key := idempotency_key(call):
        command.idempotency_key = key
        command.body_hash = body_hash(text)
        hashed.append(Hashed(command, text))

    def applied(outcomes: Sequence[Outcome]) -> None:
        outcome = outcomes[0]
        if outcome.refusal:
            raise _refused(outcome, sides)
        succeeded, _, results, _, _ = outcome.of_transaction or (False, 0, (), b"", "")
        steps = sides["then" if succeeded else "else"]
        answers = [step.show(one) for step, one in zip(paced(steps), results, strict=True)]
        call.object({"succeeded": succeeded, "results": answers, "revision": outcome.revision}, outcome.revision)

    with_both_hashes(call.propose_all, lambda _: hashed)((command,), applied, call.fail)


def _attempt(header: str) -> tuple[str, int, int]:
    """Returns the task's id, the epoch and the step's number in the header `Taskquorum-Attempt`."""
    found = _ATTEMPT.fullmatch(header)
    if found is None:
        message = f"{ATTEMPT_HEADER} must be a task's id, a colon and an epoch, got {header[:100]!r}"
        raise InvalidError(message, field=ATTEMPT_HEADER)
    return found[1], int(found[2]), int(found[3] or 0)


def _refused(outcome: Outcome, sides: dict[str, list[Step]]) -> ProblemError:
    """Returns the error of the operation that made the transaction fail, including the operation's `index`."""
    operation = outcome.of_transaction[1] if outcome.of_transaction else 0
    if not operation:
        return problems.from_outcome(outcome)
    _, side, position, *rest = outcome.field.split("/")
    step = sides[side][int(position)]
    problem = problems.from_outcome(outcome, step.field("".join("/" + part for part in rest)))
    problem.extra["index"] = operation - 1
    return problem
