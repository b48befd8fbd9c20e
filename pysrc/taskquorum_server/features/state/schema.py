"""Shapes of requests on keys, leases and transactions (see `schema.py` for what holds of all of them)."""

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

Key = Annotated[str, Meta(min_length=1, max_length=KEY_BYTES_MAX, description="at most 1,024 bytes of UTF-8")]
LeaseMs = Annotated[int, Meta(ge=LEASE_TTL_MS_MIN, le=LEASE_TTL_MS_MAX)]
Revision = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class KeyPut(Struct, forbid_unknown_fields=True):
    """`lease`: the key is deleted when that lease ends. A key that is written without it stays."""

    value: Raw
    lease: Name | UnsetType = UNSET


class LeaseGrant(Struct, forbid_unknown_fields=True):
    """A lease for `ttl_ms` from now, and again from each renewal. The same `id` again is answered with the lease."""

    ttl_ms: LeaseMs
    id: Name | UnsetType = UNSET


class Condition(Struct, forbid_unknown_fields=True):
    """`field` of a key (`value`, `revision`, `create_revision`, `version`, `lease`), a task (`status`, `epoch`, `revision`,
    `retry_count`, `priority`, `assigned_agent_id`), a lock (`revision`, `token`, `owner`, `task_id`) or a budget (`revision`,
    `version`, and of a unit `UNIT.limit`, `.reserved`, `.spent`, `.left`). What does not exist has revision, version and
    token 0. `lt` and `gt` compare integers with each other, and texts."""

    field: Name
    op: Literal["eq", "ne", "lt", "gt"]
    value: Raw
    key: Key | UnsetType = UNSET
    task: Uuid | UnsetType = UNSET
    lock: Name | UnsetType = UNSET
    budget: Name | UnsetType = UNSET


class PutStep(KeyPut, forbid_unknown_fields=True, kw_only=True):
    """`if_revision`: only at that revision, 0 for a key that must not exist."""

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
    """It never waits: `wait_ms` is 0."""

    name: Name


class ReleaseStep(LockToken, forbid_unknown_fields=True, kw_only=True):
    name: Name


class ReserveStep(SpendBody, forbid_unknown_fields=True, kw_only=True):
    """What `POST /tasks/{id}/spend` does."""

    id: Uuid


Submits = Annotated[
    Raw, Meta(extra_json_schema={"anyOf": [{"$ref": f"#/components/schemas/{name}"} for name in ("TaskSubmit", "DagSubmit")]})
]
"""Checked like the body of a submit, when its turn comes."""


class Operation(Struct, forbid_unknown_fields=True):
    """One operation: one member, with the body of the call that does it alone and what that has in its path."""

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
    """`then` is done when all conditions hold, else `else`: all of its operations, in order, or none."""

    conditions: Annotated[list[Condition], Meta(max_length=TXN_OPERATIONS_MAX)] = msgspec.field(default_factory=list, name="if")
    then: Operations = []
    otherwise: Operations = msgspec.field(default_factory=list, name="else")
    tenant: Name | UnsetType = UNSET
