"""Handlers that read, list, change and delete sessions."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable
from typing import Final

import msgspec

from taskquorum.common.protocol import DEFAULT_TENANT, FORCED_DELETE_WAIT_MS, LIST_LIMIT_MAX
from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server._native import TooBroad
from taskquorum_server.auth import tenancy
from taskquorum_server.features.sessions.commands import checked_name, checked_title, update_of
from taskquorum_server.features.sessions.records import check_records
from taskquorum_server.features.sessions.schema import SessionDeleting, SessionWrite, SessionWritten
from taskquorum_server.features.sessions.waiting import is_deleting, revision_of, wait_for_change
from taskquorum_server.features.tasks import idempotency
from taskquorum_server.http import lists, reads, rejection_text
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

DELETE_PAUSE_MS: Final = 100
_write: Final = msgspec.json.Decoder(SessionWrite)


def _named(call: Call) -> tuple[str, str]:
    return call.query.get("tenant", DEFAULT_TENANT), checked_name(call.name("id"), "id")


def _answer(call: Call, read: Callable[[str, str], tuple[int, bytes | None]], after: int | None = None) -> None:
    tenant, name = _named(call)

    async def respond() -> None:
        if after is not None:
            tenancy.check_session(call, tenant, name)
            await wait_for_change(call, tenant, name, after, call.query.get("wait_ms", 0))
        revision, text = await reads.result(call, lambda: read(tenant, name))
        tenancy.check_session(call, tenant, name)
        if text is None:
            raise NotFoundError(rejection_text.of_reason("unknown_session", ()), field="id", revision=revision)
        call.json(text, revision)

    call.read(lambda: call.run(respond()))


def get(call: Call) -> None:
    """Returns a session with its state and its current turn. With `after` and `wait_ms`, it first waits for a change."""
    if "wait_ms" in call.query and "after" not in call.query:
        raise InvalidError("wait_ms needs after. Pass the session's revision, or 0 for a new session", field="after")
    _answer(call, lambda tenant, name: call.state.session(tenant, name, True), call.query.get("after"))


def items(call: Call) -> None:
    """Returns a page of a session's items, oldest first."""
    between = call.query.get("after", 0), call.query.get("before")
    selection = between, call.query.get("last"), call.query.get("limit", LIST_LIMIT_MAX)
    _answer(call, lambda tenant, name: call.state.session_items(tenant, name, *selection))


def listing(call: Call) -> None:
    """Lists a tenant's sessions, ordered by name or by their last use."""

    def read(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        try:
            return call.state.sessions(query)
        except TooBroad as error:
            raise InvalidError(str(error), code="too_many_sessions", field="prefix") from error

    tenant = call.query.get("tenant", DEFAULT_TENANT)
    lists.answer(
        call, read, {"tenant": tenant, "prefix": call.query.get("prefix", ""), "by_use": call.query.get("order") == "used"}
    )


def update(call: Call) -> None:
    """Changes a session's items, state or title. Items that arrive during a turn are held, and follow the turn's own."""
    tenant, name = _named(call)
    text = call.request.body
    body = call.decode(_write)
    command = cmd.UpdateConversation(
        tenant,
        name,
        update=update_of(body, "/append"),
        title=None if body.title is msgspec.UNSET else checked_title(body.title, "/title"),
        must_exist=not body.create,
        idempotency_key=idempotency.idempotency_key(call),
    )
    check_records(body.append)

    def applied(outcome: Outcome) -> None:
        written = SessionWritten(outcome.revision, held=not outcome.succeeded)
        if outcome.replayed and _was_deleted_since(call, tenant, name, outcome):
            written.deleted = True
        call.object(written, outcome.revision)

    idempotency.propose(call, idempotency.Hashed(command, text, f"session {name}".encode()), applied)


def _was_deleted_since(call: Call, tenant: str, name: str, update: Outcome) -> bool:
    is_created_again = update.create_revision > update.revision
    return is_created_again or revision_of(call, tenant, name) is None or is_deleting(call, tenant, name)


def delete(call: Call) -> None:
    """Deletes a session with its state, its items and its turns. Without `force`, no turn may be unfinished."""
    call.run(_delete(call, *_named(call)))


async def _delete(call: Call, tenant: str, name: str) -> None:
    is_forced = call.query.get("force", False)
    may_stall = is_forced or is_deleting(call, tenant, name)
    deadline = call.loop.time() + call.query.get("wait_ms", FORCED_DELETE_WAIT_MS if may_stall else math.inf) / 1000
    outcome = await call.apply(cmd.DeleteConversation(tenant, name, force=is_forced))
    call.is_audited = False  # The first proposal has written the audit record.
    # A large session takes several commands. If a later one finds no session, retention has deleted the rest.
    next_portion = cmd.DeleteConversation(tenant, name, create_revision=outcome.create_revision)
    with contextlib.suppress(NotFoundError):
        while (revision := revision_of(call, tenant, name)) is not None:
            if call.loop.time() >= deadline:
                call.object(SessionDeleting(outcome.revision, deleting=True), outcome.revision, 202)
                return
            if may_stall and revision not in (0, outcome.revision):
                # The command has not changed the session, for example because a killed attempt has yet to stop.
                await wait_for_change(call, tenant, name, revision, DELETE_PAUSE_MS)
            outcome = await call.apply(next_portion)
    call.object({"revision": outcome.revision}, outcome.revision)
