"""Shapes of the operator's documents: what a `PUT` takes, and what every answer shows of it.

What is stored is what was put, with a member left out where it was; defaults of settings are the machine's
(`codec::document`). Templates have a module of their own.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import BASIS_POINTS
from taskquorum_server._native import AGENTS_MAX, LIVE_TASKS_MAX
from taskquorum_server.features.conflicts.schema import ConflictPolicy, Pattern
from taskquorum_server.features.documents.templates import Template
from taskquorum_server.http.field_types import (
    TEN_YEARS_MS,
    Amount,
    Name,
    TaskType,
    Text,
)

Share = Annotated[int, Meta(ge=0, le=BASIS_POINTS)]
Age = Annotated[int, Meta(ge=0, le=TEN_YEARS_MS)]


class Weights(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """What each term of a placement's score counts, in basis points; together 10,000."""

    match: Share | UnsetType = UNSET
    success: Share | UnsetType = UNSET
    load: Share | UnsetType = UNSET
    fit: Share | UnsetType = UNSET
    data: Share | UnsetType = UNSET
    spread: Share | UnsetType = UNSET


class Retention(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """How long, how many and how large: whichever bound comes first deletes. `tasks` have ended, `keys` are idempotency
    keys, `events` are what watch replays, `agents` are lost or have left, `audits` are records of operators' calls."""

    tasks_ms: Age | UnsetType = UNSET
    tasks_max: Amount | UnsetType = UNSET
    tasks_bytes_max: Amount | UnsetType = UNSET
    keys_ms: Age | UnsetType = UNSET
    keys_max: Amount | UnsetType = UNSET
    events_ms: Age | UnsetType = UNSET
    events_max: Amount | UnsetType = UNSET
    agents_ms: Age | UnsetType = UNSET
    audits_ms: Age | UnsetType = UNSET
    audits_max: Amount | UnsetType = UNSET


class Limits(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Beyond these, submits and registrations are refused."""

    live_tasks: Annotated[int, Meta(ge=1, le=LIVE_TASKS_MAX)] | UnsetType = UNSET
    agents: Annotated[int, Meta(ge=1, le=AGENTS_MAX)] | UnsetType = UNSET


class Conflicts(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """How conflicts are settled where a task says nothing itself: by pattern over resources (the longest that meets counts),
    then by task type."""

    keys: Annotated[dict[Pattern, ConflictPolicy], Meta(max_length=256)] | UnsetType = UNSET
    task_types: Annotated[dict[TaskType, ConflictPolicy], Meta(max_length=1000)] | UnsetType = UNSET


class Settings(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """What is left out has its default."""

    weights: Weights | UnsetType = UNSET
    retention: Retention | UnsetType = UNSET
    limits: Limits | UnsetType = UNSET
    conflicts: Conflicts | UnsetType = UNSET


class Tenant(Struct, forbid_unknown_fields=True):
    """`weight` is its share of the agents against other tenants' weights; `max_live` bounds its tasks that have not ended,
    `max_bytes` their `task_data`, `max_blob_bytes` its blobs; null is no bound."""

    weight: Annotated[int, Meta(ge=1, le=1000)] = 1
    max_live: Amount | None = None
    max_bytes: Amount | None = None
    max_blob_bytes: Amount | None = None


class Pause(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Tasks that are accepted and not assigned: exactly one of `task_type`, `tenant`, `label` (`key=value`) and `all`."""

    task_type: TaskType | UnsetType = UNSET
    tenant: Name | UnsetType = UNSET
    label: Annotated[str, Meta(pattern="^[^=]+=.*$", max_length=511)] | UnsetType = UNSET
    all: bool = False
    reason: Text = ""


class Schedule(Struct, forbid_unknown_fields=True):
    """Exactly one of `cron` (five fields, or six with seconds first) and `every_ms` (counted from 1970). `overlap` says what
    happens when the last task is still alive; `catch_up_ms` how late a due time may still be fired."""

    task: Raw
    cron: Annotated[str, Meta(min_length=1, max_length=255)] | None = None
    every_ms: Annotated[int, Meta(ge=100, le=TEN_YEARS_MS)] | None = None
    timezone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"
    overlap: Literal["skip", "queue", "cancel"] = "skip"
    catch_up_ms: Age = 60_000


# ---- answers -------------------------------------------------------------------------------------


class SettingsShown(Settings, kw_only=True):
    version: int
    revision: int


class TenantShown(Tenant, kw_only=True):
    id: str
    version: int
    revision: int


class PauseShown(Pause, kw_only=True):
    id: str
    version: int
    revision: int


class TemplateShown(Template, kw_only=True):
    name: str
    tenant: str
    version: int
    revision: int


class ScheduleShown(Schedule, kw_only=True):
    id: str
    tenant: str
    next_at: datetime | None
    last_at: datetime | None
    last_task_id: str | None
    last_error: str | None
    """Why the due time `last_at` submitted nothing."""
    version: int
    revision: int
