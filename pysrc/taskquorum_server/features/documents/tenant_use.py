"""Finds the tokens and schedules that keep a tenant from being deleted. Without its document, they would work without limits."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec

from taskquorum.errors import ConflictError
from taskquorum_server._native import StateReader
from taskquorum_server.features.documents.listing import all_documents


class _Listed(msgspec.Struct):
    """The fields of a token or a schedule that matter here."""

    tenant: str = ""
    expires_at: datetime | None = None


_listed: Final = msgspec.json.Decoder(list[_Listed])


def check_unused(state: StateReader, tenant: str) -> None:
    """Raises ConflictError if the tenant has unexpired tokens or schedules.

    The error gives only their numbers, because the caller may lack the scope to list tokens.
    """
    now = datetime.now(UTC)
    own_tokens = (token for token in all_documents(state, "token", "", _listed) if token.tenant == tenant)
    tokens = sum(token.expires_at is None or token.expires_at > now for token in own_tokens)
    schedules = sum(1 for _ in all_documents(state, "schedule", tenant, _listed))
    remaining = []
    steps = []
    if schedules:
        remaining.append(_counted(schedules, "schedule"))
        steps.append(
            "Delete each schedule with `taskquorum schedule delete` and a token of that tenant, or with "
            "DELETE /api/v1/schedules/ID?tenant=NAME."
        )
    if tokens:
        remaining.append(_counted(tokens, "unexpired token"))
        steps.append("Revoke each token with `taskquorum token revoke`, which needs the scope admin.")
    if remaining:
        raise ConflictError(
            f"the tenant {tenant!r} cannot be deleted, because it still has {' and '.join(remaining)}. {' '.join(steps)} "
            "To keep the tenant and only reset its weight, limits and shares, run `taskquorum tenant reset`",
            code="tenant_in_use",
            field="id",
        )


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
