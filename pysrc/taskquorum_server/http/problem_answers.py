"""Shapes of refusals, for OpenAPI: `problems.py` makes them."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import STATUSES

TaskStatus = Annotated[str, Meta(extra_json_schema={"enum": list(STATUSES)})]


class Holder(Struct):
    """Who has what was asked for: of a task the agent, of an agent's id the newer registration, of a lock its owner."""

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
    """A link of a deadlock: who waits for which lock."""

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
    """RFC 9457. `field` is a JSON pointer, or the name of a parameter or header. What follows it belongs to some codes: `faults`
    are all of a graph, `cycle` names the tasks on one, `limit` what is over `max`, `index` is the operation of a transaction,
    `current` the key that is there, `circle` a deadlock, `oldest` and `newest` can still be read, one of `scopes` is needed."""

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
