"""Shapes of tokens as the API takes and shows them; how one is stored is `access.Token`."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum_server.auth.access import RATE_MAX
from taskquorum_server.http.field_types import Moment, Name, Text

Scope = Literal["submit", "work", "read", "operate", "admin"]


class TokenCreate(Struct, forbid_unknown_fields=True):
    """A token of one tenant, or of all with `*`. Without `expires_at` it counts until it is revoked."""

    scopes: Annotated[list[Scope], Meta(min_length=1, max_length=5)]
    tenant: Name = "default"
    expires_at: Moment | None = None
    requests_per_s: Annotated[int, Meta(ge=1, le=RATE_MAX)] | None = None
    """At each node."""
    note: Text = ""


class TokenShown(Struct):
    """`created_by` is the id of the token that made it."""

    id: str
    scopes: list[str]
    tenant: str
    expires_at: datetime | None
    requests_per_s: int | None
    note: str
    created_by: str
    created_at: datetime
    revision: int


class TokenCreated(TokenShown, kw_only=True):
    """`token` is shown here and never again."""

    token: str


class Audit(Struct):
    """A call that took an operator's rights, taken or refused. `by` is the token's id, `subject` what the path named; `detail`
    begins like the body where that holds no tenant's data."""

    at: datetime
    by: str
    action: str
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
