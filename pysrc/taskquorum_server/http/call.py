"""Defines `Call`, which holds one request's parameters and sends its response.

A handler takes a `Call`, decodes the body, and either awaits an operation (see `caller.py`) or calls the node and responds from
callbacks. Any exception becomes a problem document. No further work is done for a client that has disconnected.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from taskquorum.common.ids import is_uuid
from taskquorum.common.protocol import API_BASE, MIN_REVISION_HEADER
from taskquorum.errors import BusyError, InvalidError, ProblemError
from taskquorum_server._http import Request, Stream
from taskquorum_server._native import Refusal
from taskquorum_server.http import blob_references, problems, query
from taskquorum_server.http.bodies import check_text, decode, strip_bom
from taskquorum_server.http.caller import Caller, Host
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import (
    Failed,
    OnOutcomes,
    Outcome,
)
from taskquorum_server.process import turns

LOG = logging.getLogger("taskquorum.api")
T = TypeVar("T")

JSON: Final = b"application/json"
NDJSON: Final = b"application/x-ndjson"
SSE: Final = b"text/event-stream"
OCTETS: Final = b"application/octet-stream"
LARGE_RESPONSE_BYTES: Final = 32 << 10
IF_MATCH_RETRIES_MAX: Final = 32
_MIN_REVISION: Final = MIN_REVISION_HEADER.lower()
_REVISION: Final = query.integer(MIN_REVISION_HEADER, 0, 10**18 - 1)
ANY_REVISION: Final = cmd.KeyCondition(revision=0)
"""A placeholder for `If-Match: *`, which fails on purpose. `Call.propose` then retries with the object's real revision."""
_NO_QUERY: Final[Mapping[str, Any]] = {}


class CallHooks(NamedTuple):
    """The functions that a call uses while it decodes its body and sends its response."""

    currency: Callable[[], str]
    record_response: Callable[[Request], None]


class Call(Caller):
    """An HTTP request with its path parameters, its validated query parameters and its authenticated caller."""

    __slots__ = ("_hooks", "is_audited", "params", "query", "request")

    def __init__(self, host: Host, hooks: CallHooks, request: Request, params: Mapping[str, str]) -> None:
        Caller.__init__(self, host)
        self._hooks = hooks
        self.request = request
        self.params = params
        self.query = _NO_QUERY
        self.is_audited = request.route is not None and request.route.is_audited
        """True if the request needs operator rights and is therefore recorded in the audit log."""

    @property
    def headers(self) -> Mapping[str, str]:
        return self.request.headers

    @property
    def started(self) -> float:
        return self.request.started

    @property
    def on_gone(self) -> Callable[[], None] | None:
        return self.request.on_gone

    @on_gone.setter
    def on_gone(self, callback: Callable[[], None] | None) -> None:
        self.request.on_gone = callback

    @property
    def is_answered(self) -> bool:
        return self.request.is_answered

    @property
    def is_local(self) -> bool:
        """Whether the request accepts this node's state even if it is out of date."""
        return self.query.get("consistency") == "local"

    def may_read_now(self) -> bool:
        """Returns whether this node's state is new enough for the request without asking the leader.

        If the node lacks the revision that the request names, the read is linearizable. That includes every revision, and fails
        after a timeout (invariants.md: named-revision).
        """
        if self.is_local:
            return True
        named = self.request.headers.get(_MIN_REVISION)
        if named is None or self.request.route.query.get("consistency") is not query.CONSISTENCY:
            return False
        try:
            revision = _REVISION.parse(named)
        except ValueError as error:
            detail = f"the header {MIN_REVISION_HEADER} must be {error}, got {named[:100]!r}"
            raise InvalidError(detail, field=MIN_REVISION_HEADER) from error
        # A long poll would wait in vain on a node that is out of service.
        return self.node.has_current_data and not self.node.is_cut_off and self.state.includes_revision(revision)

    @property
    def currency(self) -> Callable[[], str]:
        """The function that reads the cluster's currency, in which a body may give amounts of money."""
        return self._hooks.currency

    # ---- reading the request ----

    def decode(self, decoder: msgspec.json.Decoder[T], instead: bytes | None = None) -> T:
        """Decodes the request body. If `instead` is given, it is decoded in place of the body.

        Raises ProblemError 400 or 422 with the invalid field.
        """
        body = instead or strip_bom(self.request.body) or b"{}"
        check_text(body)
        turns.pause()
        return decode(decoder, body, "", self._hooks.currency)

    def task_id(self) -> str:
        """Returns the task id in the path, in lower case. Raises InvalidError if it is not a UUID."""
        return checked_task_id(self.params["id"] or self.name("id"))

    def name(self, name: str, length_max: int = 255) -> str:
        """Returns a path parameter. Raises InvalidError if it is empty or too long."""
        text = self.params[name]
        if not text:
            raise InvalidError(f"the {name} in the path is empty. Add it, or remove the extra slash", field=name)
        if len(text) > length_max:
            raise InvalidError(f"the {name} in the path must have at most {length_max} characters, got {len(text)}", field=name)
        return text

    # ---- reads and proposals ----

    def read(self, then: Callable[[], None]) -> None:
        """Calls `then` when local state may be read at the requested consistency."""
        if self.may_read_now():
            then()
        else:
            self.node.await_read_index(then, self.fail)

    def propose(self, command: cmd.Command, then: Callable[[Outcome], None], retries_left: int = IF_MATCH_RETRIES_MAX) -> None:
        """Proposes one command and calls `then` with its outcome. If the command is rejected, responds with the error instead."""

        def ended(outcomes: Sequence[Outcome]) -> None:
            outcome = outcomes[0]
            if not outcome.refusal:
                then(outcome)
            elif not self._is_if_match_any_race(outcome):
                raise problems.from_outcome(outcome)
            elif not retries_left:
                raise BusyError(
                    "the update failed because other clients keep changing this object; retry the request", retry_after_s=1
                )
            else:
                retry(outcomes)

        def retry(outcomes: Sequence[Outcome]) -> None:
            current = msgspec.structs.replace(command, condition=cmd.KeyCondition(revision=outcomes[0].key_revision))
            self.propose(current, then, retries_left - 1)

        is_first = retries_left == IF_MATCH_RETRIES_MAX
        if self._is_audited and is_first and self.matches_any and getattr(command, "condition", None) == ANY_REVISION:
            # Do not audit the first proposal for `If-Match: *`. It always fails, and only finds the object's current revision.
            # The retry with that revision is audited.
            Caller.propose_all(self, (command,), retry, self.fail)
        else:
            self.propose_all((command,), ended, self.fail)

    @property
    def matches_any(self) -> bool:
        return self.request.headers.get("if-match", "").strip() == "*"

    def _is_if_match_any_race(self, outcome: Outcome) -> bool:
        """Returns whether a write with `If-Match: *` was rejected although the object exists, and should be retried.

        A command can only require an exact revision, not mere existence. The retry therefore uses the current revision, which the
        rejection reports.
        """
        return self.matches_any and outcome.refusal == Refusal.PRECONDITION_FAILED and outcome.key_revision > 0

    def propose_all(self, commands: Sequence[cmd.Command], then: OnOutcomes, failed: Failed) -> None:
        """Authorizes the commands and proposes them like `Node.propose`. An audited request adds its audit record to the same
        proposal.
        """
        if self._is_audited:
            commands = (*commands, self._audit_command(len(commands)))
            done = then
            then = lambda outcomes: done(outcomes[:-1])  # noqa: E731
        Caller.propose_all(self, commands, then, failed)

    @property
    def _is_audited(self) -> bool:
        return self.token_entry is not None and self.is_audited

    def _audit_command(self, commands: int) -> cmd.Audit:
        """Builds the audit command.

        The body is omitted for requests on a tenant's objects, because it may contain tenant data.
        """
        request = self.request
        return self.audit_record(
            tenant=self.query.get("tenant", self.tenant or ""),
            action=f"{request.method} {request.route.path.removeprefix(API_BASE)}",
            subject=next(iter(self.params.values()), ""),
            detail=request.body[:255].decode(errors="ignore") if request.route.permission.cluster else "",
            commands=commands,
        )

    def audit(self, then: Callable[[], None]) -> None:
        """Calls `then` once the audit record is committed. Used by audited requests that propose no command of their own."""
        if self._is_audited:
            self.node.propose((self._audit_command(0),), lambda _: then(), self.fail)
        else:
            then()

    # ---- responding ----

    def json(self, body: bytes, revision: int | None = None, status: int = 200, extra: bytes = b"") -> None:
        """Responds with JSON that is already encoded."""
        self.answer(status, body, JSON, revision, extra)

    def object(self, value: Any, revision: int | None = None, status: int = 200, extra: bytes = b"") -> None:
        """Encodes a value as JSON and responds with it."""
        self.answer(status, msgspec.json.encode(value), JSON, revision, extra)

    def answer(self, status: int, body: bytes, content_type: bytes, revision: int | None = None, extra: bytes = b"") -> None:
        if len(body) > LARGE_RESPONSE_BYTES:
            self.request.owner = self.tenant
            if status < 300 and self.request.method == "GET" and not self.request.has_room:
                detail = "too many large responses of this tenant are waiting to be read. Read or close them, and retry"
                self.send_problem(BusyError(detail, retry_after_s=1))
                return
        if revision is not None:
            extra = b"Taskquorum-Revision: %d\r\n%b" % (revision, extra)
        if content_type != OCTETS:
            body = blob_references.shown(body, self.request.headers)
        self.request.answer(status, self.shared(body), content_type, extra)
        self._hooks.record_response(self.request)

    def json_in_parts(self, parts: Iterable[bytes], revision: int) -> None:
        """Sends a JSON response in several pieces, so that different responses can share one copy of a large piece."""
        self.request.owner = self.tenant
        shown = [self.shared(blob_references.shown(part, self.request.headers)) for part in parts]
        self.request.answer(200, shown, JSON, b"Taskquorum-Revision: %d\r\n" % revision)
        self._hooks.record_response(self.request)

    def shared(self, text: bytes) -> bytes:
        """Returns the tenant's shared copy of a large text. A small text is returned as it is."""
        return self.lifetime.bodies.shared(self.tenant, text) if len(text) > LARGE_RESPONSE_BYTES else text

    def stream(self, content_type: bytes, extra: bytes = b"", status: int = 200) -> Stream:
        """Starts a streaming response, which ends at the latest when the caller's token expires. HEAD requests are rejected."""
        if self.request.method == "HEAD":
            raise ProblemError(
                "HEAD is not supported because this endpoint streams its response. Use GET",
                status=405,
                code="method_not_allowed",
                headers=b"Allow: GET\r\n",
            )
        if self.token_entry is not None:
            self.token_entry.add_waiting(self)
        self.request.owner = self.tenant
        stream = self.request.stream(status, content_type, b"Cache-Control: no-store\r\n" + extra)
        self._hooks.record_response(self.request)
        return stream

    def send_problem(self, problem: ProblemError) -> None:
        """Responds with a problem document. If a response was already sent, only logs the error."""
        if self.request.is_answered:
            LOG.warning("%s %s: error after the response was sent: %s", self.request.method, self.request.path, problem)
            return
        if problem.status == 500:
            LOG.error("%s %s failed: %s", self.request.method, self.request.path, problem)
        body, extra = problems.render(problem)
        self.answer(problem.status, body, problems.CONTENT_TYPE, None, extra)


def checked_task_id(text: str) -> str:
    """Returns a task id in lower case. Raises InvalidError if it is not a UUID."""
    if not is_uuid(text):
        raise InvalidError(f"the task id must be a UUID of 36 characters, got {text[:100]!r}", field="id")
    return text.lower()


def call_once(function: Callable[..., None]) -> Callable[..., None]:
    """Wraps a callback so that only its first call has an effect."""
    called = False

    def once(*arguments: Any) -> None:
        nonlocal called
        if not called:
            called = True
            function(*arguments)

    return once
