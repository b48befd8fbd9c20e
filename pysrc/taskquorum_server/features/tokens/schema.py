"""Request and response schemas for tokens. The stored form is `access.Token`."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum_server.auth.access import RATE_MAX
from taskquorum_server.http.field_types import Moment, Name, TaskType, Text

Scope = Literal["submit", "work", "read", "operate", "metrics", "log", "admin"]


class TokenCreate(Struct, forbid_unknown_fields=True):
    """A new token for one tenant, or for all tenants with `*`. Without `expires_at`, it is valid until it is revoked."""

    scopes: Annotated[list[Scope], Meta(min_length=1, max_length=7)]
    tenant: Name = "default"
    expires_at: Moment | None = None
    requests_per_s: Annotated[int, Meta(ge=1, le=RATE_MAX)] | None = None
    """The token's rate limit, which each node enforces separately."""
    note: Text = ""
    task_types: Annotated[list[TaskType], Meta(min_length=1, max_length=1000)] | UnsetType = UNSET
    """Limits the `work` scope to these task types."""
    fleet: Name | UnsetType = UNSET
    """Tokens with the same fleet name can act for each other's agents. Defaults to the token's own id."""


class TokenShown(Struct):
    """A token without its secret. `created_by` is the id of the token that created it. `task_types` is empty if all types are
    allowed.
    """

    id: str
    scopes: list[str]
    tenant: str
    expires_at: datetime | None
    requests_per_s: int | None
    note: str
    created_by: str
    created_at: datetime
    revision: int
    task_types: list[str] = []
    fleet: str = ""
    person: str | None = None
    """The verified name of the person who got the token by signing in."""


class TokenCreated(TokenShown, kw_only=True):
    """A newly created token. The secret in `token` is never shown again."""

    token: str


class Audit(Struct):
    """An audit record of a request that needed operator rights, of an answer to a question, or of a sign-in.

    `by` is the token's id, and `subject` is the object named in the path. `detail` is the start of the request body, unless the
    body may contain tenant data.
    """

    at: datetime
    by: str
    person: str | None
    """The verified name of the person, if the token comes from a sign-in."""
    action: str
    outcome: Literal["accepted", "rejected", "partly_accepted", "started"] | None
    """What the cluster did. A backup or a transfer of leadership is recorded as `started`. Null if the outcome is not known."""
    subject: str
    detail: str
    tenant: str | None
    revision: int


class AuditList(Struct):
    items: list[Audit]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET


class TokenList(Struct):
    items: list[TokenShown]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET
