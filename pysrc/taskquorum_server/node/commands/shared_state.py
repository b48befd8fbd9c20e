"""Commands for the state that tasks share: keys, leases, locks, budgets, quotas and conflicts."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Raw

from taskquorum_server.node.commands.command import Command, Part


class KeyCondition(Part):
    """A write precondition. Set either `revision` (from `If-Match`) or `absent` (from `If-None-Match: *`)."""

    revision: int | None = None
    absent: bool | None = None


class PutKey(Command):
    NAME = "put_key"
    tenant: str
    key: str
    value: Raw
    lease: str = ""
    condition: KeyCondition | None = None


class DeleteKey(Command):
    NAME = "delete_key"
    tenant: str
    key: str
    condition: KeyCondition | None = None


class GetKey(Command):
    """Reads a key. Only valid inside a transaction."""

    NAME = "get_key"
    tenant: str
    key: str


class GrantLease(Command):
    NAME = "grant_lease"
    tenant: str
    id: str
    ttl_ms: int


class RenewLease(Command):
    NAME = "renew_lease"
    tenant: str
    id: str


class RevokeLease(Command):
    NAME = "revoke_lease"
    tenant: str
    id: str


class LockOwner(Part):
    """The owner of a lock, which is either a name or a task's attempt."""

    name: str = ""
    task_id: str = ""
    epoch: int = 0


class AcquireLock(Command):
    NAME = "acquire_lock"
    tenant: str
    name: str
    owner: LockOwner
    ttl_ms: int = 0
    wait_ms: int = 0
    shared: bool = False
    order: str = "fifo"
    priority: int = 0
    policy: str = "wait"
    keep: str = "attempt"
    yields: bool = False


class RenewLock(Command):
    NAME = "renew_lock"
    tenant: str
    name: str
    token: int
    owner: LockOwner | None = None


class ReleaseLock(Command):
    NAME = "release_lock"
    tenant: str
    name: str
    token: int
    owner: LockOwner | None = None
    keep: bool = False


class LeaveLock(Command):
    NAME = "leave_lock"
    tenant: str
    name: str
    asked: int


class Renewal(Part):
    period: str
    timezone: str
    due_wall_us: int


class PutBudget(Command):
    NAME = "put_budget"
    tenant: str
    id: str
    limits: Mapping[str, int]
    parent: str = ""
    condition: KeyCondition | None = None
    asks: bool = False
    renewal: Renewal | None = None
    each: Mapping[str, int] = {}


class ResetBudget(Command):
    NAME = "reset_budget"
    tenant: str
    id: str
    next_wall_us: int = 0
    condition: KeyCondition | None = None


class AnswerBudget(Command):
    NAME = "answer_budget"
    tenant: str
    id: str
    question: int = 0
    raise_by: Mapping[str, int] = {}


class DeleteBudget(Command):
    NAME = "delete_budget"
    tenant: str
    id: str
    condition: KeyCondition | None = None


class PutQuota(Command):
    NAME = "put_quota"
    tenant: str
    id: str
    requests_per_minute: int = 0
    tokens_per_minute: int = 0
    concurrency: int = 0
    condition: KeyCondition | None = None


class DeleteQuota(Command):
    NAME = "delete_quota"
    tenant: str
    id: str
    condition: KeyCondition | None = None


class Spend(Command):
    NAME = "spend"
    task_id: str
    epoch: int
    agent_id: str
    cost: Mapping[str, int]
    idempotency_key: str = ""
    body_hash: str = ""


class ResolveConflict(Command):
    NAME = "resolve_conflict"
    tenant: str
    revision: int
    position: int
    winner: str
    loser: str = "wait"
