"""Transactions: conditions and operations over keys, tasks, locks and budgets, as one command.

Each operation is checked and encoded as if it came alone; the machine then does all of them or none. A kind of operation is one
entry of `_STEPS`: how it is encoded, and how its outcome is shown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Raw, UnsetType

from taskquorum.common.protocol import STATUSES
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.polls import complete_command
from taskquorum_server.features.locks.handlers import acquire_command, grant_answer, lock_owner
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
from taskquorum_server.features.tasks.handlers import (
    body_field,
    check_disk,
    idempotency_key,
    submitted,
)
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_transaction: Final = msgspec.json.Decoder(Transaction)


class Step(NamedTuple):
    """One operation: the command that would do it alone, its place in the body, and how it is answered."""

    command: cmd.Command
    pointer: str
    show: Callable[[Outcome], dict[str, Any]]
    field: Callable[[str], str | None]
    """Where the body has what the machine points at in the command."""


def _revision_condition(revision: int | UnsetType) -> cmd.KeyCondition | None:
    if revision is UNSET:
        return None
    return cmd.KeyCondition(revision=revision) if revision else cmd.KeyCondition(absent=True)


def _put(call: Call, body: PutStep, tenant: str, pointer: str) -> Step:
    key = check_key(body.key, f"{pointer}/key")
    value, lease = check_value(body.value, f"{pointer}/value"), "" if body.lease is UNSET else body.lease
    command = cmd.PutKey(tenant, key, value, lease, _revision_condition(body.if_revision))
    return _step(command, pointer, lambda outcome: written(key, outcome))


def _delete(call: Call, body: DeleteStep, tenant: str, pointer: str) -> Step:
    key = check_key(body.key, f"{pointer}/key")
    command = cmd.DeleteKey(tenant, key, _revision_condition(body.if_revision))
    return _step(command, pointer, lambda outcome: {"key": key, "revision": outcome.revision})


def _get(call: Call, body: GetStep, tenant: str, pointer: str) -> Step:
    key = check_key(body.key, f"{pointer}/key")

    def show(outcome: Outcome) -> dict[str, Any]:
        _, _, _, value, lease = outcome.of_transaction or (False, 0, (), b"", "")
        return {**written(key, outcome), "value": Raw(value or b"null"), "lease": lease or None}

    return _step(cmd.GetKey(tenant, key), pointer, show)


def _submit(call: Call, body: Raw, tenant: str, pointer: str) -> Step:
    check_disk(call)
    item = normalize.item(_with_tenant(bytes(body), tenant, pointer), pointer, call.services.planning, call.tenant)
    if item.tenant != tenant:
        raise InvalidError("a transaction is of one tenant", field=f"{pointer}/tenant")
    warnings = preview.find_warnings(call.services, item, None)
    return Step(item.command, pointer, lambda outcome: submitted(item, outcome, warnings), lambda field: body_field(item, field))


def _with_tenant(body: bytes, tenant: str, pointer: str) -> bytes:
    """What is submitted belongs to the transaction's tenant unless it names one."""
    if tenant == normalize.DEFAULT_TENANT:
        return body
    try:
        members = msgspec.json.decode(body, type=dict[str, Raw])
    except msgspec.DecodeError as error:
        raise problems.from_decode(error, pointer) from error
    return body if "tenant" in members else msgspec.json.encode({"tenant": tenant, **members})


def _cancel(call: Call, body: CancelStep, tenant: str, pointer: str) -> Step:
    return _step(cmd.Cancel(body.id, body.mode == "kill", body.grace_ms), pointer, _state(body.id))


def _complete(call: Call, body: CompleteStep, tenant: str, pointer: str) -> Step:
    return _step(complete_command(body.agent_id, body.id, body, f"{pointer}/result"), pointer, _state(body.id))


def _acquire(call: Call, body: AcquireStep, tenant: str, pointer: str) -> Step:
    if body.wait_ms:
        raise InvalidError("a transaction does not wait", field=f"{pointer}/wait_ms")
    return _step(acquire_command(tenant, body.name, body, pointer), pointer, grant_answer)


def _release(call: Call, body: ReleaseStep, tenant: str, pointer: str) -> Step:
    command = cmd.ReleaseLock(tenant, body.name, body.token, lock_owner(body, pointer))
    return _step(command, pointer, lambda outcome: {"token": body.token, "revision": outcome.revision})


def _reserve(call: Call, body: ReserveStep, tenant: str, pointer: str) -> Step:
    return _step(cmd.Spend(body.id, body.epoch, body.agent_id, body.cost), pointer, _state(body.id))


def _step(command: cmd.Command, pointer: str, show: Callable[[Outcome], dict[str, Any]]) -> Step:
    return Step(command, pointer, show, lambda field: pointer + field)


def _state(task_id: str) -> Callable[[Outcome], dict[str, Any]]:
    return lambda outcome: {"id": task_id.lower(), "status": STATUSES[outcome.status], "epoch": outcome.epoch}


_STEPS: Final[dict[str, Callable[[Call, Any, str, str], Step]]] = {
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
"""The single call for each operation, whose permission the operation requires too."""

_SUBJECTS: Final = ("key", "task", "lock", "budget")


def _steps(call: Call, operations: Sequence[Operation], tenant: str, side: str) -> list[Step]:
    steps = []
    for position, operation in enumerate(operations):
        pointer = f"/{side}/{position}"
        names = [name for name in _STEPS if getattr(operation, name) is not UNSET]
        try:
            if len(names) != 1:
                raise InvalidError("an operation has one of " + ", ".join(_STEPS), field=pointer)
            [name] = names
            call.check_permission(_EQUIVALENT_CALLS[name])
            steps.append(_STEPS[name](call, getattr(operation, name), tenant, f"{pointer}/{name}"))
        except ProblemError as problem:
            problem.extra["index"] = position
            raise
    return steps


def _condition(condition: Condition, pointer: str, hidden: Collection[str]) -> cmd.TransactionCondition:
    subjects = {name: getattr(condition, name) for name in _SUBJECTS if getattr(condition, name) is not UNSET}
    if len(subjects) != 1:
        raise InvalidError("a condition is on one of " + ", ".join(_SUBJECTS), field=pointer)
    if "key" in subjects:
        check_key(subjects["key"], f"{pointer}/key")
    if subjects.get("task") in hidden:
        subjects["task"] = tenancy.NO_TASK_ID
    return cmd.TransactionCondition(cmd.TransactionSubject(**subjects), condition.field, condition.op, condition.value)


def transact(call: Call) -> None:
    """Does one side of a transaction, whole or not at all."""
    body = call.decode(_transaction)
    tasks = [condition.task for condition in body.conditions if condition.task is not UNSET]
    tenancy.find_hidden_tasks(call, tasks, lambda hidden: _transact(call, body, hidden))


def _transact(call: Call, body: Transaction, hidden: Collection[str]) -> None:
    """`hidden` are tasks of other tenants: conditions on them find no task."""
    tenant = normalize.tenant_of(body.tenant, "", call.tenant)
    sides = {"then": _steps(call, body.then, tenant, "then"), "else": _steps(call, body.otherwise, tenant, "else")}
    command = cmd.Txn(
        tenant,
        [_condition(condition, f"/if/{position}", hidden) for position, condition in enumerate(body.conditions)],
        [cmd.Operation.of(step.command) for step in sides["then"]],
        [cmd.Operation.of(step.command) for step in sides["else"]],
    )
    if key := idempotency_key(call):
        command.idempotency_key, command.body_hash = key, normalize.body_hash(call.request.body)

    def applied(outcomes: Sequence[Outcome]) -> None:
        outcome = outcomes[0]
        if outcome.refusal:
            raise _refused(outcome, sides)
        succeeded, _, results, _, _ = outcome.of_transaction or (False, 0, (), b"", "")
        steps = sides["then" if succeeded else "else"]
        answers = [step.show(Outcome(*result)) for step, result in zip(steps, results, strict=True)]
        call.object({"succeeded": succeeded, "results": answers, "revision": outcome.revision}, outcome.revision)

    call.propose_all((command,), applied, call.fail)


def _refused(outcome: Outcome, sides: dict[str, list[Step]]) -> ProblemError:
    """The problem of the operation that refused the transaction, with its `index`."""
    operation = outcome.of_transaction[1] if outcome.of_transaction else 0
    if not operation:
        return problems.from_outcome(outcome)
    _, side, position, *rest = outcome.field.split("/")
    step = sides[side][int(position)]
    problem = problems.from_outcome(outcome, step.field("".join("/" + part for part in rest)))
    problem.extra["index"] = operation - 1
    return problem
