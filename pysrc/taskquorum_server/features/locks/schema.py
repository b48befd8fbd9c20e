"""Shapes of what the calls on locks carry and answer."""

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
"""How long a lock is held without being renewed, if its owner has a name and says nothing else."""

TtlMs = Annotated[int, Meta(ge=LOCK_TTL_MS_MIN, le=LOCK_TTL_MS_MAX)]
Token = AgentEpoch


class LockAcquire(Struct, forbid_unknown_fields=True):
    """Who asks: `owner`, a name that nobody else uses, or a task's attempt (`task_id`, `epoch`), whose lock ends with it and
    needs no `ttl_ms`. With `order: priority` those of a higher one go first: a task's own, or `priority`. With `policy:
    wound` the lock is taken from younger owners."""

    owner: Name | UnsetType = UNSET
    task_id: Uuid | UnsetType = UNSET
    epoch: Epoch | UnsetType = UNSET
    ttl_ms: TtlMs | UnsetType = UNSET
    wait_ms: WaitMs = 0
    mode: Literal["exclusive", "shared"] = "exclusive"
    order: Literal["fifo", "priority"] = "fifo"
    priority: Priority = 0
    policy: Literal["wait", "wound"] = "wait"


class LockToken(Struct, forbid_unknown_fields=True):
    """`owner` (or `task_id` and `epoch`) is only needed where several share the lock under one token."""

    token: Token
    owner: Name | UnsetType = UNSET
    task_id: Uuid | UnsetType = UNSET
    epoch: Epoch | UnsetType = UNSET


class LockGranted(Struct):
    """The token is larger than that of every grant before. `expires_in_ms` is null for as long as the attempt."""

    token: int
    expires_in_ms: int | None
    revision: int


class LockReleased(Struct):
    token: int
    revision: int


class _Owner(Struct):
    owner: str | UnsetType = UNSET
    task_id: str | UnsetType = UNSET
    epoch: int | UnsetType = UNSET


class LockHolder(_Owner, kw_only=True):
    token: int
    mode: Literal["exclusive", "shared"]
    granted_at: datetime
    expires_in_ms: int | None


class LockWaiting(_Owner, kw_only=True):
    mode: Literal["exclusive", "shared"]
    priority: int
    leaves_in_ms: int


class Lock(Struct):
    """Without holders: free. The queue is in the order of turns."""

    name: str
    tenant: str
    holders: list[LockHolder]
    queue: list[LockWaiting]
    revision: int


class LockList(Struct):
    """Locks that somebody has, by name."""

    items: list[Lock]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET
