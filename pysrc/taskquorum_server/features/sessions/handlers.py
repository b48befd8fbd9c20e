"""Handlers that read, list and delete sessions. Only a turn changes a session's state and items."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from taskquorum.common.protocol import DEFAULT_TENANT, LIST_LIMIT_MAX
from taskquorum.errors import NotFoundError
from taskquorum_server._native import Refusal
from taskquorum_server.auth import tenancy
from taskquorum_server.features.sessions.commands import checked_name
from taskquorum_server.http import lists, problems, reads, rejection_text
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome


def _named(call: Call) -> tuple[str, str]:
    return call.query.get("tenant", DEFAULT_TENANT), checked_name(call.name("id"), "id")


def _answer(call: Call, read: Callable[[str, str], tuple[int, bytes | None]]) -> None:
    tenant, name = _named(call)

    def respond(found: tuple[int, bytes | None]) -> None:
        revision, text = found
        tenancy.check_session(call, tenant, name)
        if text is None:
            raise NotFoundError(rejection_text.of_reason("unknown_session", ()), field="id", revision=revision)
        call.json(text, revision)

    call.read(lambda: reads.run(call, lambda: read(tenant, name), respond))


def get(call: Call) -> None:
    """Returns a session with its state, its counts and its current turn."""
    _answer(call, lambda tenant, name: call.state.session(tenant, name, True))


def items(call: Call) -> None:
    """Returns a page of a session's items, oldest first."""
    between = call.query.get("after", 0), call.query.get("before")
    selection = between, call.query.get("last"), call.query.get("limit", LIST_LIMIT_MAX)
    _answer(call, lambda tenant, name: call.state.session_items(tenant, name, *selection))


def listing(call: Call) -> None:
    """Lists a tenant's sessions, ordered by name."""
    lists.answer(call, call.state.sessions, {"tenant": call.query.get("tenant", DEFAULT_TENANT)})


def delete(call: Call) -> None:
    """Deletes a session with its state, its items and its turns. No turn may be unfinished."""
    tenant, name = _named(call)

    def delete_portion(create_revision: int) -> None:
        def applied(outcomes: Sequence[Outcome]) -> None:
            outcome = outcomes[0]
            # Deleting a large session takes several commands. If a command after the first finds no session, retention has
            # deleted the rest in the meantime, so the request has succeeded.
            if outcome.refusal and not (create_revision and outcome.refusal == Refusal.NOT_FOUND):
                raise problems.from_outcome(outcome)
            if outcome.refusal or call.state.session(tenant, name, False)[1] is None:
                call.object({"revision": outcome.revision}, outcome.revision)
            else:
                call.is_audited = False  # The first proposal has written the audit record.
                delete_portion(outcome.create_revision)

        call.propose_all((cmd.DeleteConversation(tenant, name, create_revision=create_revision),), applied, call.fail)

    delete_portion(0)
