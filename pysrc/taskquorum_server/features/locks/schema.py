"""Request and response schemas for locks."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum_server._native import LOCK_TTL_MS_MAX, LOCK_TTL_MS_MIN
from taskquorum_server.http.field_types import (
    AgentEpoch,
    Epoch,
    Name,
    Priority,
    Uuid,
    WaitMs,
)

TTL_MS_DEFAULT = 30_000
"""Default time to live of a lock that has a named owner."""

TtlMs = Annotated[int, Meta(ge=LOCK_TTL_MS_MIN, le=LOCK_TTL_MS_MAX)]
Token = AgentEpoch
Keep = Literal["attempt", "waits", "retries"]


class LockAcquire(Struct, forbid_unknown_fields=True):
    """A request for a lock.

    The owner is either a unique name in `owner`, or an attempt of a task (`task_id` and `epoch`). An attempt's lock is released
    when the attempt ends and needs no `ttl_ms`. With `order: priority`, waiters with a higher priority go first, using the task's
    priority or the `priority` field. With `policy: wound`, the lock is taken away from younger owners.

    With `keep: waits`, a task keeps the lock while it is suspended between attempts. With `keep: retries`, it also keeps it after
    a failed or lost attempt. `yields` allows the server to revoke a waiting attempt when the lock's holder needs its slot.
    With `gives_way` as well, it may also do so for other ready tasks while the holder is suspended.

    `enclosing_owners` names the owners that cannot release their locks until this request is granted. It is used only to detect
    deadlocks among requests that will be repeated without end. Such a request names its own owner if it has no others.
    """

    owner: Name | UnsetType = UNSET
    task_id: Uuid | UnsetType = UNSET
    epoch: Epoch | UnsetType = UNSET
    ttl_ms: TtlMs | UnsetType = UNSET
    wait_ms: WaitMs = 0
    mode: Literal["exclusive", "shared"] = "exclusive"
    order: Literal["fifo", "priority"] = "fifo"
    priority: Priority = 0
    policy: Literal["wait", "wound"] = "wait"
    keep: Keep = "attempt"
    yields: bool = False
    gives_way: bool = False
    enclosing_owners: Annotated[list[Name], Meta(max_length=16)] = []


class LockToken(Struct, forbid_unknown_fields=True):
    """Identifies a held lock by its token.

    `owner` (or `task_id` and `epoch`) is needed only if several holders share the token.
    """

    token: Token
    owner: Name | UnsetType = UNSET
    task_id: Uuid | UnsetType = UNSET
    epoch: Epoch | UnsetType = UNSET


class LockRelease(LockToken, forbid_unknown_fields=True):
    """With `keep`, a lock that was acquired with `keep` stays reserved for the task until it is acquired or released again."""

    keep: bool = False


class LockGranted(Struct):
    """A granted lock.

    `token` is larger than the token of every earlier grant. `expires_in_ms` is null if the lock lasts as long as the attempt. If
    the request asked to keep the lock and the cluster supports that, `keep` is the mode in effect, which is `attempt` for a task
    that has opted out. Such a task still keeps the lock after a failed or lost attempt if `outlasts_retries` is true. `kept`
    is true if the task has held the lock continuously since an earlier attempt.
    """

    token: int
    expires_in_ms: int | None
    revision: int
    keep: Keep | UnsetType = UNSET
    kept: bool | UnsetType = UNSET
    outlasts_retries: bool | UnsetType = UNSET


class LockReleased(Struct):
    token: int
    revision: int


class _Owner(Struct):
    owner: str | UnsetType = UNSET
    task_id: str | UnsetType = UNSET
    epoch: int | UnsetType = UNSET


class LockHolder(_Owner, kw_only=True):
    """A holder of a lock.

    `keep`, `kept` and `outlasts_retries` are as in the grant. `suspended` is true if the task holds the lock between attempts.
    """

    token: int
    mode: Literal["exclusive", "shared"]
    granted_at: datetime
    expires_in_ms: int | None
    keep: Keep | UnsetType = UNSET
    kept: bool | UnsetType = UNSET
    outlasts_retries: bool | UnsetType = UNSET
    suspended: bool | UnsetType = UNSET


class LockWaiting(_Owner, kw_only=True):
    mode: Literal["exclusive", "shared"]
    priority: int
    leaves_in_ms: int


class Lock(Struct):
    """A lock. It is free if it has no holders. `queue` lists the waiters in the order in which they will get it.

    Of the tasks that wait without a slot, it lists only the first, whose `leaves_in_ms` is 0.
    """

    name: str
    tenant: str
    holders: list[LockHolder]
    queue: list[LockWaiting]
    tasks: dict[str, dict[str, str | None]]
    """The `task_name` and `task_type` of each task among the holders and waiters, by id."""
    revision: int


class LockList(Struct):
    """Held locks, ordered by name."""

    items: list[Lock]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET
