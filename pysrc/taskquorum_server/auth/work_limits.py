"""Restricts the scope `work` to the agents of the token's own fleet and to the token's task types.

An agent carries the fleet of the token that registered it in the label `taskquorum.fleet`. The state machine accepts a command
for an attempt only from the agent that holds it, so checking the agent also protects its attempts. An agent without the label was
registered through an earlier release, and is open to all `work` tokens of its tenant until it registers again.

`tenancy.py` calls these checks for every path and every command, after it has checked the tenant.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

import msgspec
from msgspec import Struct

from taskquorum.common.ids import is_uuid, uuid_bytes
from taskquorum.errors import BusyError, ConflictError, ForbiddenError, NotFoundError, ProblemError
from taskquorum_server._native import StateReader
from taskquorum_server.auth.access import Principal
from taskquorum_server.node.commands import RegisterAgent

FLEET_LABEL: Final = "taskquorum.fleet"
INPUT_HEADER: Final = "taskquorum-input-of"
"""Request header that an agent sends when it downloads a dependency's result. It names the task that needs the result, which lets
a token that is limited to certain task types read a result of another type.
"""
ANCESTORS_MAX: Final = 16
"""A token that is limited to certain task types may also access their descendants. This is how many ancestors of a task are
checked.
"""


class AgentFacts(Struct):
    """The fields of an agent's registration that access control needs."""

    agent_epoch: int = 0
    labels: dict[str, str] = {}
    task_types: list[str] = []


class _TaskFacts(Struct):
    task_type: str = ""
    tenant: str = ""
    parent_task_id: str | None = None
    dependencies: list[str] | None = None


_decode_task: Final = msgspec.json.Decoder(_TaskFacts).decode


def agent_task_types(principal: Principal, requested: Iterable[str]) -> list[str]:
    """Returns the task types that an agent registers for. An agent that lists none gets all types that its token allows."""
    return sorted(set(requested) or principal.task_types)


def registration_problem(principal: Principal, command: RegisterAgent, live: AgentFacts | None) -> ProblemError | None:
    """Returns the error if the caller may not register this agent, or else None.

    `live` is the agent that is currently running under the same id, if any.
    """
    if principal.task_types and not _within(command.task_types, principal.task_types):
        refused = _names(set(command.task_types) - principal.task_types) or "all types"
        return _wrong_type(
            principal,
            f"the agent cannot register for {refused}. Register only the allowed types, or use another token",
            "/task_types",
        )
    if live is not None and agent_problem(principal, "", live) is not None:
        detail = (
            "an agent with another token is running under this id. Choose another id, or wait until that agent leaves or "
            "its lease expires"
        )
        if not command.process:  # Earlier SDKs do not send `process`. They retry after a 429 but give up after a 409.
            return BusyError(detail, field="/id", retry_after_s=1)
        return ConflictError(detail, code="agent_id_in_use", field="/id")
    return None


def agent_problem(principal: Principal, agent_id: str, agent: AgentFacts) -> ProblemError | None:
    """Returns the error if the caller may not act as the agent.

    The error code is `unknown_agent` so that an agent whose token was replaced registers again.
    """
    if agent.labels.get(FLEET_LABEL, principal.fleet) != principal.fleet:
        reason = "was registered with a token of another fleet"
    elif principal.task_types and not _within(agent.task_types, principal.task_types):
        reason = "handles task types that this token does not allow"
    else:
        return None
    detail = f"the agent {agent_id!r} {reason}; use the token that registered it, or register again (docs/operations/access.md)"
    return NotFoundError(detail, code="unknown_agent", field="id")


def task_problem(native: StateReader, principal: Principal, task_id: str, *, or_descendant: bool) -> ProblemError | None:
    """Returns the error if a token that is limited to task types may not use the task. Returns None for an unknown task.

    `or_descendant` also allows descendants of a task of an allowed type, because a task may create and await children of any
    type.
    """
    if not is_uuid(task_id):
        return None
    # Get the task type from the placement data, which is cheaper to read than the whole task because it has no input or result.
    placement = native.task_placement(uuid_bytes(task_id))[1]
    if placement is None or (task_type := _decode_task(placement).task_type) in principal.task_types:
        return None
    task = _task(native, task_id) if or_descendant else None
    for _ in range(ANCESTORS_MAX):
        if task is None or task.parent_task_id is None:
            break
        task = _task(native, task.parent_task_id)
        if task is not None and task.task_type in principal.task_types:
            return None
    return _wrong_type(principal, f"this task has the type {task_type!r}. Use a token that allows this type", "id")


def is_input(native: StateReader, principal: Principal, task_id: str, dependent_id: str) -> bool:
    """Returns whether the task is a dependency or a child of `dependent_id`, and that task has one of the token's types."""
    dependent = _task(native, dependent_id) if is_uuid(dependent_id) else None
    if dependent is None or dependent.task_type not in principal.task_types or principal.tenant not in (None, dependent.tenant):
        return False
    if task_id.lower() in (dependent.dependencies or ()):
        return True
    task = _task(native, task_id) if is_uuid(task_id) else None
    return task is not None and task.parent_task_id == dependent_id.lower()


def check_session(native: StateReader, principal: Principal, tenant: str, name: str) -> None:
    text = native.session(tenant, name, False)[1]
    turn = text and msgspec.json.decode(text)["current_turn"]
    if not turn or task_problem(native, principal, turn, or_descendant=False) is not None:
        raise _wrong_type(principal, "it can read a session only while the current turn has one of them", "id")


def broadcast_problem(principal: Principal) -> ProblemError:
    """Returns the error for a signal that would reach waiting tasks of every type."""
    return _wrong_type(principal, "this signal would reach tasks of all types. Send it to a single task instead", "name")


def _task(native: StateReader, task_id: str) -> _TaskFacts | None:
    text = native.task(uuid_bytes(task_id), False, False)[1]
    return None if text is None else _decode_task(text)


def _within(task_types: Collection[str], allowed: frozenset[str]) -> bool:
    """Returns whether all of an agent's task types are allowed. An agent that lists no types accepts all types."""
    return bool(task_types) and allowed.issuperset(task_types)


def _names(task_types: Collection[str], shown_max: int = 10) -> str:
    return ", ".join(map(repr, sorted(task_types)[:shown_max])) + (", …" if len(task_types) > shown_max else "")


def _wrong_type(principal: Principal, reason: str, field: str) -> ForbiddenError:
    detail = f"the token is limited to the task types {_names(principal.task_types)}: {reason}"
    return ForbiddenError(detail, code="wrong_task_type", field=field)
