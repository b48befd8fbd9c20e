"""Schemas of error responses, used for OpenAPI. `problems.py` builds the actual responses."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import STATUSES

TaskStatus = Annotated[str, Meta(extra_json_schema={"enum": list(STATUSES)})]


class Holder(Struct):
    """The current holder of the requested object: a task's agent, an agent id's newer registration, or a lock's owner."""

    agent_id: str | UnsetType = UNSET
    agent_epoch: int | UnsetType = UNSET
    owner: str | UnsetType | None = UNSET
    task_id: str | UnsetType = UNSET
    epoch: int | UnsetType = UNSET
    token: int | UnsetType = UNSET
    mode: Literal["exclusive", "shared"] | UnsetType = UNSET
    granted_at: datetime | UnsetType | None = UNSET
    expires_in_ms: int | UnsetType | None = UNSET


class Waits(Struct):
    """One link in a deadlock cycle: an owner and the lock that it is waiting for."""

    wants: str
    owner: str | UnsetType | None = UNSET
    task_id: str | UnsetType = UNSET
    epoch: int | UnsetType = UNSET


class KeyVersion(Struct):
    revision: int
    create_revision: int
    version: int


class Fault(Struct):
    code: str
    field: str
    detail: str
    cycle: list[str] | UnsetType = UNSET
    limit: str | UnsetType = UNSET
    max: int | UnsetType = UNSET


class Problem(Struct):
    """An error response (RFC 9457).

    `field` is a JSON pointer into the body, or the name of a parameter or header. The remaining fields appear only with some
    codes. `faults` lists all errors in a graph, and `cycle` the tasks in a dependency cycle. `limit` names the limit whose value
    `max` was exceeded. `index` is the failed operation of a transaction. `current` is the key's current version. `circle`
    describes a deadlock. `oldest` and `newest` give the range that can still be read. `scopes` lists the scopes of which the
    token needs one. `current_turn` is the id of the task that occupies a busy session. `resume_at_cluster_us` is the cluster time
    until which a parent should be suspended, because there is no memory for its children. With `waits_in_slot`, the
    parent has already added children, so its agent should repeat the request instead. `cluster_id` is the id that the
    header `Taskquorum-Cluster` must name.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    field: str | UnsetType = UNSET
    holder: Holder | UnsetType | None = UNSET
    epoch: int | UnsetType = UNSET
    task_status: TaskStatus | UnsetType = UNSET
    current: KeyVersion | UnsetType | None = UNSET
    revision: int | UnsetType = UNSET
    oldest: int | UnsetType = UNSET
    newest: int | UnsetType = UNSET
    index: int | UnsetType = UNSET
    faults: list[Fault] | UnsetType = UNSET
    cycle: list[str] | UnsetType = UNSET
    limit: str | UnsetType = UNSET
    max: int | UnsetType = UNSET
    circle: list[Waits] | UnsetType | None = UNSET
    scopes: list[str] | UnsetType = UNSET
    current_turn: str | UnsetType = UNSET
    resume_at_cluster_us: int | UnsetType = UNSET
    waits_in_slot: bool | UnsetType = UNSET
    cluster_id: str | UnsetType = UNSET
