"""Request and response schemas for configuration documents.

A document is stored as it was sent, without filling in omitted fields. The defaults of the settings are defined by the state
machine (`codec::document`). Template schemas are in `templates.py`.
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
    """The weight of each term in the placement score, in basis points. The weights must add up to 10,000."""

    match: Share | UnsetType = UNSET
    success: Share | UnsetType = UNSET
    load: Share | UnsetType = UNSET
    fit: Share | UnsetType = UNSET
    data: Share | UnsetType = UNSET
    spread: Share | UnsetType = UNSET


class Retention(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Retention limits by age (`_ms`), count (`_max`) and size (`_bytes_max`). Records are deleted as soon as any limit is
    reached.

    `tasks` are finished tasks, `keys` are idempotency keys, `events` are the history that a watch can replay, `agents` are agents
    that were lost or have left, and `audits` are records of operators' requests. `sessions_ms` counts from the end of a
    session's last turn. By default, sessions are kept until they are deleted.

    In a request, a limit that is omitted stays as it is, and null resets it to its default.
    """

    tasks_ms: Age | UnsetType | None = UNSET
    tasks_max: Amount | UnsetType | None = UNSET
    tasks_bytes_max: Amount | UnsetType | None = UNSET
    keys_ms: Age | UnsetType | None = UNSET
    keys_max: Amount | UnsetType | None = UNSET
    events_ms: Age | UnsetType | None = UNSET
    events_max: Amount | UnsetType | None = UNSET
    agents_ms: Age | UnsetType | None = UNSET
    audits_ms: Age | UnsetType | None = UNSET
    audits_max: Amount | UnsetType | None = UNSET
    sessions_ms: Age | UnsetType | None = UNSET


class Limits(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Limits for all tenants together, beyond which submits and registrations are rejected. Tenants that each use at most 1 % of
    a limit may together exceed it by 10 %.
    """

    live_tasks: Annotated[int, Meta(ge=1, le=LIVE_TASKS_MAX)] | UnsetType = UNSET
    agents: Annotated[int, Meta(ge=1, le=AGENTS_MAX)] | UnsetType = UNSET
    automatic_budgets: Amount | UnsetType = UNSET


class Shares(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The maximum amount of each kind of object that one tenant may have.

    `locks` counts held locks, `signals` the signal names used in the last day, `agents` the agents that work only for the tenant,
    and `label_bytes` the size of the labels of its live tasks. `budgets` includes the automatic ones only if it is set.
    """

    schedules: Amount | UnsetType = UNSET
    templates: Amount | UnsetType = UNSET
    quotas: Amount | UnsetType = UNSET
    budgets: Amount | UnsetType = UNSET
    automatic_budgets: Amount | UnsetType = UNSET
    leases: Amount | UnsetType = UNSET
    locks: Amount | UnsetType = UNSET
    signals: Amount | UnsetType = UNSET
    negotiations: Amount | UnsetType = UNSET
    blobs: Amount | UnsetType = UNSET
    agents: Amount | UnsetType = UNSET
    live_tasks: Amount | UnsetType = UNSET
    label_bytes: Amount | UnsetType = UNSET


class Conflicts(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Default conflict policies for tasks that set none. The longest matching resource pattern in `keys` applies first, then
    `task_types`. `protected_keys` and `protected_task_types` are the defaults for `protect_claims`, in the same order.
    """

    keys: Annotated[dict[Pattern, ConflictPolicy], Meta(max_length=256)] | UnsetType = UNSET
    task_types: Annotated[dict[TaskType, ConflictPolicy], Meta(max_length=1000)] | UnsetType = UNSET
    protected_keys: Annotated[dict[Pattern, bool], Meta(max_length=256)] | UnsetType = UNSET
    protected_task_types: Annotated[dict[TaskType, bool], Meta(max_length=1000)] | UnsetType = UNSET


class Settings(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The cluster's settings. Omitted fields take their default values, except that `retention` and `currency` stay as they are.

    `currency` is the code of the currency in which the cluster counts money. The default is `USD`. Changing it does not convert
    existing limits or costs.
    """

    weights: Weights | UnsetType = UNSET
    retention: Retention | UnsetType = UNSET
    limits: Limits | UnsetType = UNSET
    shares: Shares | UnsetType = UNSET
    conflicts: Conflicts | UnsetType = UNSET
    currency: Annotated[str, Meta(pattern="^[A-Z]{3}$", max_length=3)] | UnsetType = UNSET


class Tenant(Struct, forbid_unknown_fields=True):
    """A tenant's weight and limits. A limit of null means unlimited.

    `weight` sets the tenant's share of the agents relative to other tenants. `max_live` limits its unfinished tasks. `max_bytes`
    limits the total size of its keys, its sessions, and the data, steps, checkpoints and queued signals of those tasks.
    `max_blob_bytes` limits the size of its blobs. Each field of `shares` overrides the field of the same name in the settings.
    """

    weight: Annotated[int, Meta(ge=1, le=1000)] = 1
    max_live: Amount | None = None
    max_bytes: Amount | None = None
    max_blob_bytes: Amount | None = None
    shares: Shares | UnsetType = UNSET


class Pause(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Pauses matching tasks, which are still accepted but not assigned to agents.

    Set exactly one of `task_type`, `tenant`, `label` (as `key=value`) and `all`.
    """

    task_type: TaskType | UnsetType = UNSET
    tenant: Name | UnsetType = UNSET
    label: Annotated[str, Meta(pattern="^[^=]+=.*$", max_length=511)] | UnsetType = UNSET
    all: bool = False
    reason: Text = ""


class Schedule(Struct, forbid_unknown_fields=True):
    """Submits a task at recurring times.

    Set exactly one of `cron` (five fields, or six with seconds first) and `every_ms` (counted from the Unix epoch). A run that
    cannot start on time is owed, and starts later. `overlap` sets what happens instead if the previous task has not finished,
    and `catch_up_ms` how late a run may still start. `skip` together with 60000 is the same as omitting both.
    A schedule that is `paused` submits nothing. Without that field, it stays paused or active as it was.
    """

    task: Raw
    cron: Annotated[str, Meta(min_length=1, max_length=255)] | None = None
    every_ms: Annotated[int, Meta(ge=100, le=TEN_YEARS_MS)] | None = None
    timezone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"
    overlap: Literal["skip", "queue", "cancel"] | UnsetType = UNSET
    catch_up_ms: Age | UnsetType = UNSET
    paused: bool | UnsetType = UNSET


# ---- responses ----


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
    """The due time of the latest run that has started."""
    last_task_id: str | None
    last_error: str | None
    """The reason why the latest due time got no run, or why owed runs were dropped. Otherwise null."""
    owed: list[datetime]
    """The due times whose runs have yet to start, oldest first."""
    dropped: int
    """The number of due times that got no run."""
    version: int
    revision: int
