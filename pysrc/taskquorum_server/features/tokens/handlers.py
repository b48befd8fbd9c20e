"""Handlers that create, list and revoke tokens, and that list the audit log. A token's secret is returned only when it is
created.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server.auth import access
from taskquorum_server.features.tokens.schema import TokenCreate, TokenCreated, TokenShown
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_create: Final = msgspec.json.Decoder(TokenCreate)
_shown: Final = msgspec.json.Decoder(TokenShown).decode
_list: Final = msgspec.json.Decoder(list[TokenShown]).decode


def create(call: Call) -> None:
    """Creates a token. It becomes valid on every node almost immediately."""
    body = call.decode(_create)
    now = datetime.now(UTC)
    if body.expires_at is not None and body.expires_at <= now:
        raise InvalidError(f"expires_at must be in the future, got {body.expires_at.isoformat()}", field="/expires_at")
    scopes = sorted(set(body.scopes))
    task_types = sorted(set(body.task_types or ()))
    if task_types and ("work" not in scopes or "admin" in scopes):
        detail = f"a token with task_types must have the scope work and must not have admin, got {', '.join(scopes)}"
        raise InvalidError(detail, field="/task_types")
    if body.tenant != access.ALL_TENANTS and not {"metrics", "log"}.isdisjoint(scopes):
        detail = "the scopes metrics and log cover all tenants. Set the tenant to *, or pass --all-tenants"
        raise InvalidError(detail, field="/tenant")
    name, token = access.new_token()
    stored: dict[str, Any] = msgspec.structs.asdict(body) | {"created_by": call.principal.id, "created_at": now}
    stored |= {"task_types": task_types, "fleet": body.fleet or name}
    stored_scopes = [access.LIMITED_WORK if task_types and scope == "work" else scope for scope in scopes]
    value = {**stored, "scopes": stored_scopes, "hash": access.digest(token), "knows_log_scope": True}

    def applied(outcome: Outcome) -> None:
        shown = {**stored, "scopes": scopes, "id": name, "revision": outcome.key_revision, "token": token}
        call.object(TokenCreated(**shown), outcome.revision, 201, b"Cache-Control: no-store\r\n")

    call.propose(cmd.PutDocument("token", value, name=name, condition=cmd.KeyCondition(absent=True)), applied)


def _as_created(token: TokenShown) -> TokenShown:
    """Converts a stored token to its API form. Tokens from earlier releases have no fleet and get their own id as the default."""
    scopes = ["work" if scope == access.LIMITED_WORK else scope for scope in token.scopes]
    return msgspec.structs.replace(token, scopes=scopes, fleet=token.fleet or token.id)


def get(call: Call) -> None:
    """Returns a token's scopes, tenant and limits."""
    name = call.name("id")

    def show() -> None:
        revision, text, _ = call.state.document("token", "", name)
        if text is None:
            raise NotFoundError(
                "the token was not found. Use the token's id, not its secret; GET /api/v1/tokens lists the ids",
                field="id",
                revision=revision,
            )
        call.object(_as_created(_shown(text)), revision)

    call.read(show)


def listing(call: Call) -> None:
    """Lists all tokens, ordered by id, without the hashes of their secrets."""

    def read(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        revision, items, cursor, count = call.state.documents(query)
        return revision, msgspec.json.encode([_as_created(token) for token in _list(items)]), cursor, count

    lists.answer(call, read, {"kind": "token", "tenant": ""})


def revoke(call: Call) -> None:
    """Revokes a token. Within a second, every node rejects it and closes its waiting requests."""
    name = call.name("id")

    def applied(outcome: Outcome) -> None:
        call.object({"revision": outcome.revision}, outcome.revision)

    call.propose(cmd.DeleteDocument("token", name=name), applied)


def audit(call: Call) -> None:
    """Lists the requests that needed operator rights, newest first."""
    filters = {name: call.query[name] for name in ("tenant", "by", "person") if name in call.query}
    lists.answer(call, call.state.audits, filters)
