"""Request bodies for keys, leases and transactions."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import KEY_BYTES_MAX
from taskquorum_server._native import LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, TXN_OPERATIONS_MAX
from taskquorum_server.features.agents.schema import CompleteBody
from taskquorum_server.features.budgets.schema import SpendBody
from taskquorum_server.features.locks.schema import LockAcquire, LockToken
from taskquorum_server.features.tasks.schema import CancelBody
from taskquorum_server.http.field_types import Name, Uuid

Key = Annotated[str, Meta(min_length=1, max_length=KEY_BYTES_MAX, description="At most 1,024 bytes of UTF-8.")]
LeaseMs = Annotated[int, Meta(ge=LEASE_TTL_MS_MIN, le=LEASE_TTL_MS_MAX)]
Revision = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class KeyPut(Struct, forbid_unknown_fields=True):
    """A key's new value. If `lease` is set, the key is deleted when that lease ends. Otherwise the key does not expire."""

    value: Raw
    lease: Name | UnsetType = UNSET


class LeaseGrant(Struct, forbid_unknown_fields=True):
    """A lease that expires `ttl_ms` after it is granted or renewed. A retry with the same `id` returns the existing lease."""

    ttl_ms: LeaseMs
    id: Name | UnsetType = UNSET


class Condition(Struct, forbid_unknown_fields=True):
    """Compares one `field` of a key, task, lock or budget with `value`.

    A key has the fields `value`, `revision`, `create_revision`, `version` and `lease`. A task has `status`, `epoch`, `revision`,
    `retry_count`, `priority` and `assigned_agent_id`. A lock has `revision`, `token`, `owner` and `task_id`. A budget has
    `revision`, `version`, and `UNIT.limit`, `UNIT.reserved`, `UNIT.spent` and `UNIT.left` for each unit. For an object that does
    not exist, revision, version and token are 0. `lt` and `gt` compare two integers or two strings.
    """

    field: Name
    op: Literal["eq", "ne", "lt", "gt"]
    value: Raw
    key: Key | UnsetType = UNSET
    task: Uuid | UnsetType = UNSET
    lock: Name | UnsetType = UNSET
    budget: Name | UnsetType = UNSET


class PutStep(KeyPut, forbid_unknown_fields=True, kw_only=True):
    """Writes a key. With `if_revision`, the key must have that revision; 0 means that it must not exist."""

    key: Key
    if_revision: Revision | UnsetType = UNSET


class DeleteStep(Struct, forbid_unknown_fields=True):
    key: Key
    if_revision: Revision | UnsetType = UNSET


class GetStep(Struct, forbid_unknown_fields=True):
    key: Key


class CancelStep(CancelBody, forbid_unknown_fields=True, kw_only=True):
    id: Uuid


class CompleteStep(CompleteBody, forbid_unknown_fields=True, kw_only=True):
    id: Uuid


class AcquireStep(LockAcquire, forbid_unknown_fields=True, kw_only=True):
    """Acquires a lock. A transaction never waits, so `wait_ms` must be 0."""

    name: Name


class ReleaseStep(LockToken, forbid_unknown_fields=True, kw_only=True):
    name: Name


class ReserveStep(SpendBody, forbid_unknown_fields=True, kw_only=True):
    """Reserves more of a task's budget, like `POST /tasks/{id}/spend`."""

    id: Uuid


Submits = Annotated[
    Raw, Meta(extra_json_schema={"anyOf": [{"$ref": f"#/components/schemas/{name}"} for name in ("TaskSubmit", "DagSubmit")]})
]
"""A submit inside a transaction. It stays raw JSON until it is validated like a standalone submit."""


class Operation(Struct, forbid_unknown_fields=True):
    """One operation of a transaction. Set exactly one field, to the body of the equivalent single request plus its path
    parameters.
    """

    put: PutStep | UnsetType = UNSET
    delete: DeleteStep | UnsetType = UNSET
    get: GetStep | UnsetType = UNSET
    submit: Submits | UnsetType = UNSET
    cancel: CancelStep | UnsetType = UNSET
    complete: CompleteStep | UnsetType = UNSET
    acquire: AcquireStep | UnsetType = UNSET
    release: ReleaseStep | UnsetType = UNSET
    reserve: ReserveStep | UnsetType = UNSET


Operations = Annotated[list[Operation], Meta(max_length=TXN_OPERATIONS_MAX)]


class Transaction(Struct, forbid_unknown_fields=True):
    """Runs the `then` operations if all conditions hold, and the `else` operations otherwise.

    They run in order and atomically.
    """

    conditions: Annotated[list[Condition], Meta(max_length=TXN_OPERATIONS_MAX)] = msgspec.field(default_factory=list, name="if")
    then: Operations = []
    otherwise: Operations = msgspec.field(default_factory=list, name="else")
    tenant: Name | UnsetType = UNSET
