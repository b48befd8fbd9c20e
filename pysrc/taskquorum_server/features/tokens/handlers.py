"""Tokens: made, listed, revoked. The secret is in one answer and nowhere else. And what operators did by them."""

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
    """Creates a token; it is valid on every node a moment later."""
    body, now = call.decode(_create), datetime.now(UTC)
    if body.expires_at is not None and body.expires_at <= now:
        raise InvalidError("this time has passed", field="/expires_at")
    name, token = access.new_token()
    stored: dict[str, Any] = msgspec.structs.asdict(body) | {"created_by": call.principal.id, "created_at": now}
    value = {**stored, "scopes": sorted(set(body.scopes)), "hash": access.digest(token)}

    def applied(outcome: Outcome) -> None:
        shown = {**stored, "scopes": value["scopes"], "id": name, "revision": outcome.key_revision, "token": token}
        call.object(TokenCreated(**shown), outcome.revision, 201, b"Cache-Control: no-store\r\n")

    call.propose(cmd.PutDocument("token", value, name=name, condition=cmd.KeyCondition(absent=True)), applied)


def get(call: Call) -> None:
    """What a token allows."""
    name = call.name("id")

    def show() -> None:
        revision, text, _ = call.services.state.document("token", "", name)
        if text is None:
            raise NotFoundError("there is no such token", field="id", revision=revision)
        call.object(_shown(text), revision)

    call.read(show)


def listing(call: Call) -> None:
    """All tokens by id, without the hashes of their secrets."""

    def read(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        revision, items, cursor, count = call.services.state.documents(query)
        return revision, msgspec.json.encode(_list(items)), cursor, count

    lists.answer(call, read, {"kind": "token", "tenant": ""})


def revoke(call: Call) -> None:
    """The token stops on every node within a second, whatever waits by it included."""
    name = call.name("id")

    def applied(outcome: Outcome) -> None:
        call.object({"revision": outcome.revision}, outcome.revision)

    call.propose(cmd.DeleteDocument("token", name=name), applied)


def audit(call: Call) -> None:
    """What was done with an operator's rights, newest first."""
    filters = {name: call.query[name] for name in ("tenant", "by") if name in call.query}
    lists.answer(call, call.services.state.audits, filters)
