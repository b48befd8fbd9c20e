"""Problem documents (RFC 9457) from whatever went wrong: decoding, validation, refusals of the machine.

Each has a stable `code`. Nothing of a request's payload is repeated in one beyond 200 characters.
"""

from __future__ import annotations

import re
from itertools import takewhile
from typing import Any, Final

import msgspec

from taskquorum.common.json_errors import explain
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import (
    BusyError,
    ConflictError,
    GoneError,
    InvalidError,
    MalformedError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionFailedError,
    ProblemError,
    StaleAgentError,
    StaleEpochError,
    StorageFullError,
    UnavailableError,
)
from taskquorum_server._native import Refusal
from taskquorum_server.node.node import Outcome

CONTENT_TYPE: Final = b"application/problem+json"

_TITLES: Final = {
    400: "Bad request", 401: "Unauthorized", 403: "Forbidden", 404: "Not found", 405: "Method not allowed",
    408: "Request timeout", 409: "Conflict", 410: "Gone",
    412: "Precondition failed", 413: "Content too large", 415: "Unsupported media type",
    416: "Range not satisfiable", 422: "Not valid",
    429: "Too many requests", 431: "Header fields too large", 500: "Internal error", 501: "Not implemented",
    503: "Unavailable", 505: "HTTP version not supported", 507: "Disk nearly full",
}  # fmt: skip
_RETRY_AFTER_S: Final = 1

_UNKNOWN_FIELD = re.compile(r"Object contains unknown field `(.*?)`")
_MISSING_FIELD = re.compile(r"Object missing required field `(.*?)`")
_NO_UUID = re.compile(r"^Expected `str` (of length [<>]= 36|matching regex '\^\[0-9a-fA-F\]\{8\})")
_OFFSET = re.compile(r" \(byte (\d+)\)")
_PATH_MAX = 1024
"""A longer path is a client's own text, not msgspec's."""
_STEP = re.compile(r"\[(\d+|\.\.\.)\]|\.([^.\[\]]+)|^([^.\[\]$]+)")


def document(error: ProblemError) -> dict[str, Any]:
    """The problem document as an object."""
    body: dict[str, Any] = {
        "type": "about:blank",
        "title": _TITLES.get(error.status, "Error"),
        "status": error.status,
        "detail": error.detail,
        "code": error.code,
    }
    if error.field is not None:
        body["field"] = error.field
    body.update(error.extra)
    return body


def render(error: ProblemError) -> tuple[bytes, bytes]:
    """(body, further header lines)"""
    extra = error.headers
    if error.status in (429, 503, 507):
        extra += b"Retry-After: %d\r\n" % (error.retry_after_s or _RETRY_AFTER_S)
    return msgspec.json.encode(document(error)), extra


def refuse(status: int, code: str, detail: str) -> bytes:
    """The document for what the parser refused."""
    return msgspec.json.encode(document(ProblemError(detail, status=status, code=code)))


def step(name: str) -> str:
    """A name as a step of a JSON pointer."""
    return name.replace("~", "~0").replace("/", "~1")


def steps(path: str) -> list[str]:
    """msgspec's path (`$.tasks[0].priority`) in steps: names, positions, and `...` for a map's value, which it does not name."""
    return [index or name or first for index, name, first in _STEP.findall(path.removeprefix("$"))]


def pointer(path: str) -> str:
    """A JSON pointer for msgspec's path (`/tasks/0/priority`). A step over a map's value ends it."""
    return "".join("/" + step(name) for name in takewhile("...".__ne__, steps(path)))


def _split_path(error: msgspec.ValidationError) -> tuple[str, str]:
    """(message, path)"""
    message, marked, path = str(error).rpartition(" - at `")
    if not marked or len(path) > _PATH_MAX or not path.endswith("`"):
        return str(error), ""
    return message, path[:-1].removeprefix("$").removeprefix("key in ")


def located(error: msgspec.ValidationError) -> tuple[str, list[str]]:
    """msgspec's message, and the steps to the faulty value."""
    message, path = _split_path(error)
    return message, steps(path)


def from_validation(error: msgspec.ValidationError, base: str = "") -> ProblemError:
    """422 with the field's pointer, below `base`."""
    message, path = _split_path(error)
    where = base + pointer(path)
    if found := _UNKNOWN_FIELD.search(message):
        name = found.group(1)[:200]
        return InvalidError(f"unknown field {name!r}", code="unknown_field", field=f"{where}/{step(name)}")
    if found := _MISSING_FIELD.search(message):
        name = found.group(1)
        return InvalidError(f"the field {name!r} is missing", code="missing_field", field=f"{where}/{name}")
    if _NO_UUID.search(message):
        message = "expected a UUID, which has 36 characters, as 0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
    return InvalidError(message[:400], field=where)


def from_decode(error: msgspec.DecodeError, base: str = "", text: bytes = b"") -> ProblemError:
    """400, or 422 for valid JSON of another shape. With `text` the detail quotes the faulty place."""
    if isinstance(error, msgspec.ValidationError):
        return from_validation(error, base)
    detail = str(error)[:400] or "not JSON"
    if text:
        stopped = _OFFSET.search(detail)
        detail = f"{_OFFSET.sub('', detail)}: {explain(text, int(stopped[1]) if stopped else len(text))}"
    return MalformedError(detail, code="malformed_json", field=base or None)


def _holder(outcome: Outcome) -> dict[str, Any] | None:
    if not outcome.agent_id:
        return None
    return {"agent_id": outcome.agent_id, "epoch": outcome.epoch}


def _state(outcome: Outcome) -> dict[str, Any]:
    return {"holder": _holder(outcome), "epoch": outcome.epoch, "task_status": STATUSES[outcome.status]}


def from_outcome(outcome: Outcome, field: str | None = None) -> ProblemError:
    """The problem of a command that the machine refused (`codec::outcome::Refusal`)."""
    where = field if field is not None else (outcome.field or None)
    detail = outcome.detail
    match outcome.refusal:
        case Refusal.NOT_FOUND:
            return NotFoundError(detail or "there is no such object", field=where)
        case Refusal.EXISTS:
            return ConflictError(detail or "the id is taken by another body", code="exists", field=where or "/id")
        case Refusal.IDEMPOTENCY_MISMATCH:
            return InvalidError(
                detail or "the idempotency key was used with another body",
                code="idempotency_mismatch",
                field=where or "Idempotency-Key",
            )
        case Refusal.WRONG_STATE:
            return ConflictError(detail or "the task's status does not allow this", field=where, **_state(outcome))
        case Refusal.STALE_EPOCH:
            return StaleEpochError(detail or "the task is no longer held under this epoch", field=where, **_state(outcome))
        case Refusal.STALE_AGENT:
            return StaleAgentError(
                detail or "the agent has registered again", field=where, holder={"agent_epoch": outcome.agent_epoch}
            )
        case Refusal.PRECONDITION_FAILED:
            current = None
            if outcome.key_revision:
                current = {
                    "revision": outcome.key_revision,
                    "create_revision": outcome.create_revision,
                    "version": outcome.key_version,
                }
            return PreconditionFailedError(detail or "the key has changed", field=where, current=current)
        case Refusal.UNKNOWN_DEPENDENCY:
            return InvalidError(detail or "a dependency is unknown", code="unknown_dependency", field=where)
        case Refusal.UNKNOWN_BLOB:
            return InvalidError(detail, code="unknown_blob", field=where)
        case Refusal.CYCLE:
            return InvalidError(detail or "the dependencies form a cycle", code="cycle", field=where)
        case Refusal.INVALID:
            return InvalidError(detail or "not valid", field=where)
        case Refusal.LIMIT_EXCEEDED:
            return BusyError(detail or "too many live tasks", code="too_many_live_tasks", retry_after_s=5)
        case Refusal.TOO_MANY:
            return BusyError(detail or "the limit is reached", code="limit_exceeded", field=where, retry_after_s=5)
        case Refusal.SESSION_UNKNOWN | Refusal.FORGOTTEN:
            return OutcomeUnknownError("the node's session ended: the command may or may not have been applied")
        case Refusal.STALE_TERM | Refusal.STALE_READ:
            return ConflictError(detail or "the decision was made on an old state", code="stale_read")
        case Refusal.DISK_FULL:
            return StorageFullError(detail or "the disk is nearly full", retry_after_s=30)
        case Refusal.WOULD_LOSE_QUORUM:
            return ConflictError(detail or "the quorum would be lost", code="would_lose_quorum", field=where)
        case Refusal.MEMBER_ALIVE:
            return ConflictError(detail or "the node is alive", code="member_alive", field=where)
        case Refusal.TENANT_LIMIT:
            return BusyError(detail or "the tenant's limit is reached", code="tenant_limit", field=where, retry_after_s=5)
        case Refusal.LOCK_HELD | Refusal.STALE_TOKEN | Refusal.DEADLOCK:
            return _lock_refused(outcome, where)
        case Refusal.BUDGET_EXHAUSTED | Refusal.COST_ESTIMATE_NEEDED | Refusal.UNKNOWN_BUDGET | Refusal.UNKNOWN_QUOTA:
            return _cost_refused(outcome, where)
        case Refusal.SETTLED:
            return ConflictError(detail or "the conflict is resolved already", code="settled", field=where)
        case Refusal.CONFLICT:
            return ConflictError(
                detail or "a conflict was found, and its policy refuses the request", code="conflict", field=where
            )
        case Refusal.AGENT_ID_IN_USE:
            return ConflictError(detail, code="agent_id_in_use", field=where, headers=b"Retry-After: 1\r\n")
        case Refusal.TOO_MANY_STEPS:
            return ConflictError(detail, code="too_many_steps", field=where)
        case Refusal.PART_FORGOTTEN:
            return GoneError(detail, code="forgotten", field=where)
        case Refusal.NEGOTIATION_OVER:
            return ConflictError(detail or "the negotiation is over", code="negotiation_over", field=where)
        case Refusal.PLAN_EXPECTED:
            return ConflictError(detail, code="plan_expected", field=where)
        case Refusal.TRANSACTION_TOO_LARGE:
            return ProblemError(detail or "too large", status=413, code="transaction_too_large", field=where)
        case _:
            return ProblemError(detail or "the command was refused", code="internal_invariant")


def _cost_refused(outcome: Outcome, field: str | None) -> ProblemError:
    detail = outcome.detail
    match outcome.refusal:
        case Refusal.BUDGET_EXHAUSTED:
            return ConflictError(detail or "the budget is exhausted", code="budget_exhausted", field=field)
        case Refusal.COST_ESTIMATE_NEEDED:
            return MalformedError(detail or "cost_estimate is missing", code="cost_estimate_needed", field=field)
        case Refusal.UNKNOWN_BUDGET:
            return InvalidError(detail or "there is no such budget", code="unknown_budget", field=field)
        case _:
            return InvalidError(detail or "there is no such quota", code="unknown_quota", field=field)


def _lock_refused(outcome: Outcome, field: str | None) -> ProblemError:
    lock = msgspec.json.decode(outcome.lock or b"{}")
    if outcome.refusal == Refusal.DEADLOCK:
        return ConflictError(outcome.detail, code="deadlock", field=field, circle=lock.get("circle"))
    code = "lock_held" if outcome.refusal == Refusal.LOCK_HELD else "stale_token"
    return ConflictError(outcome.detail, code=code, field=field, holder=lock.get("holder"))


def no_leader() -> ProblemError:
    """503: this node knows no leader."""
    return UnavailableError("this node knows no leader: nothing was done", code="no_leader")
