"""One request on its way through a handler: its parameters, and its answer.

A handler takes a `Call`, decodes, calls the node, and answers in callbacks. Any exception on the way becomes a problem document;
after a client has disconnected, nothing further is done for it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from taskquorum.common.ids import is_uuid
from taskquorum.common.protocol import API_BASE
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._http import Request, Stream
from taskquorum_server.auth import tenancy
from taskquorum_server.auth.access import UNRESTRICTED, Permission
from taskquorum_server.http import blob_references, problems
from taskquorum_server.http.bodies import check_text, decode, strip_bom
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import (
    Failed,
    OnOutcomes,
    Outcome,
    guarded,
)

if TYPE_CHECKING:
    from taskquorum_server.auth.authenticator import VerifiedToken
    from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.api")
T = TypeVar("T")

JSON: Final = b"application/json"
NDJSON: Final = b"application/x-ndjson"
SSE: Final = b"text/event-stream"
OCTETS: Final = b"application/octet-stream"


class Call:
    """A request with its path parameters, its checked query and its principal."""

    __slots__ = ("is_audited", "params", "principal", "query", "request", "services", "token_entry")

    def __init__(self, services: Services, request: Request, params: Mapping[str, str], query: Mapping[str, Any]) -> None:
        self.services = services
        self.request = request
        self.params = params
        self.query = query
        self.principal = UNRESTRICTED
        self.token_entry: VerifiedToken | None = None
        """The verified token of the request, where there is access control."""
        self.is_audited = request.route is not None and request.route.is_audited
        """The call needs an operator's rights: who made it is recorded in the log."""

    @property
    def tenant(self) -> str | None:
        """The only tenant that the caller may see; None for all."""
        return self.principal.tenant

    def check_permission(self, operation: str) -> Permission:
        """Raises ForbiddenError unless the caller may make the call with this name."""
        permission = self.services.routes[operation].permission
        permission.check(self.principal)
        return permission

    # ---- what it carries -------------------------------------------------------------------

    def decode(self, decoder: msgspec.json.Decoder[T]) -> T:
        """The body as a struct. Raises ProblemError 400 or 422 that names the field."""
        body = strip_bom(self.request.body) or b"{}"
        check_text(body)
        return decode(decoder, body)

    def task_id(self) -> str:
        """The path's task id in lower case. Raises InvalidError when it is no UUID."""
        text = self.params["id"]
        if not is_uuid(text):
            raise InvalidError(f"a task id is a UUID of 36 characters, and {text[:100]!r} is none", field="id")
        return text.lower()

    def name(self, name: str, length_max: int = 255) -> str:
        """A name in the path. Raises InvalidError when it is empty or too long."""
        text = self.params[name]
        if not text or len(text) > length_max:
            raise InvalidError(f"1 to {length_max} characters", field=name)
        return text

    # ---- what it waits for -----------------------------------------------------------------

    def read(self, then: Callable[[], None]) -> None:
        """Calls `then` when local state may be read at the requested consistency."""
        if self.query.get("consistency") == "local":
            then()
        else:
            self.services.node.await_read_index(then, self.fail)

    def propose(self, command: cmd.Command, then: Callable[[Outcome], None]) -> None:
        """Proposes one command; `then` gets its outcome if it was accepted, else the refusal is answered."""

        def ended(outcomes: Sequence[Outcome]) -> None:
            outcome = outcomes[0]
            if outcome.refusal:
                raise problems.from_outcome(outcome)
            then(outcome)

        self.propose_all((command,), ended, self.fail)

    def propose_all(self, commands: Sequence[cmd.Command], then: OnOutcomes, failed: Failed) -> None:
        """Proposes commands as `Node.propose` does, if the caller is authorized for all of them. For audited calls the record
        of who made them is part of the same proposal."""
        if self._is_audited:
            commands, done = (*commands, self._audit_command()), then
            then = lambda outcomes: done(outcomes[:-1])  # noqa: E731
        if self.tenant is None:
            self.services.node.propose(commands, then, failed)
            return

        def propose(problems_found: Sequence[ProblemError | None]) -> None:
            problem = next(filter(None, problems_found), None)
            if problem is not None:
                failed(problem)
            else:
                self.services.node.propose(commands, then, failed)

        tenancy.authorize_commands(self, commands, propose)

    @property
    def _is_audited(self) -> bool:
        return self.token_entry is not None and self.is_audited

    def _audit_command(self) -> cmd.Audit:
        """The audit record as a command. Bodies of calls on a tenant's objects may hold its data: they are left out."""
        request = self.request
        return cmd.Audit(
            tenant=self.query.get("tenant", self.tenant or ""),
            by=self.principal.id,
            action=f"{request.method} {request.route.path.removeprefix(API_BASE)}",
            subject=next(iter(self.params.values()), ""),
            detail=request.body[:255].decode(errors="ignore") if request.route.permission.cluster else "",
        )

    def audit(self, then: Callable[[], None]) -> None:
        """Calls `then` once the audit record is committed: for what is done without a command."""
        if self._is_audited:
            self.services.node.propose((self._audit_command(),), lambda _: then(), self.fail)
        else:
            then()

    def call_later(self, delay_s: float, then: Callable[[], None]) -> Callable[[], None]:
        """Calls `then` after a time; returns what stops that. The call ends before if its token does."""
        if self.token_entry is not None:
            self.token_entry.add_waiting(self)
        return self.services.loop.call_later(delay_s, guarded, then, self.fail).cancel

    # ---- how it is answered ----------------------------------------------------------------

    def json(self, body: bytes, revision: int | None = None, status: int = 200, extra: bytes = b"") -> None:
        """Answers with JSON text."""
        self.answer(status, body, JSON, revision, extra)

    def object(self, value: Any, revision: int | None = None, status: int = 200, extra: bytes = b"") -> None:
        """Answers with a value as JSON."""
        self.answer(status, msgspec.json.encode(value), JSON, revision, extra)

    def answer(self, status: int, body: bytes, content_type: bytes, revision: int | None = None, extra: bytes = b"") -> None:
        if revision is not None:
            extra = b"Taskquorum-Revision: %d\r\n%b" % (revision, extra)
        if content_type != OCTETS:
            body = blob_references.shown(body, self.request.headers)
        self.request.answer(status, body, content_type, extra)
        self.services.metrics.record_response(self.request)

    def stream(self, content_type: bytes, extra: bytes = b"", status: int = 200) -> Stream:
        """Starts a response without an end: it ends at the latest when the caller's token expires. HEAD is refused, as the
        length is unknown."""
        if self.request.method == "HEAD":
            raise ProblemError(
                "a stream has no length to ask for", status=405, code="method_not_allowed", headers=b"Allow: GET\r\n"
            )
        if self.token_entry is not None:
            self.token_entry.add_waiting(self)
        stream = self.request.stream(status, content_type, b"Cache-Control: no-store\r\n" + extra)
        self.services.metrics.record_response(self.request)
        return stream

    def revoke(self, problem: ProblemError) -> None:
        """Ends a call that waits or streams, as if the client had left."""
        gone, self.request.on_gone = self.request.on_gone, None
        if gone is not None:
            gone()
            if not self.request.is_answered:
                self.fail(problem)

    def fail(self, problem: ProblemError) -> None:
        """Answers with a problem document; too late for an answer, it is only logged."""
        if self.request.is_answered:
            LOG.warning("%s %s: error after the response was sent: %s", self.request.method, self.request.path, problem)
            return
        if problem.status == 500:
            LOG.error("%s %s failed: %s", self.request.method, self.request.path, problem)
        body, extra = problems.render(problem)
        self.answer(problem.status, body, problems.CONTENT_TYPE, None, extra)


def call_once(function: Callable[..., None]) -> Callable[..., None]:
    """Wraps a callback so that only its first call has an effect."""
    called = False

    def once(*arguments: Any) -> None:
        nonlocal called
        if not called:
            called = True
            function(*arguments)

    return once
