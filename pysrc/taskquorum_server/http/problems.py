"""Builds problem documents (RFC 9457) for decoding errors, validation errors and commands that the state machine rejected.

Each document has a stable `code`, and quotes at most 200 characters of the request's payload.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, Final

import msgspec

from taskquorum.common.protocol import MEMORY_FULL, STATUSES
from taskquorum.common.texts import place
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
from taskquorum_server.http import field_hints, rejection_text
from taskquorum_server.node import restore
from taskquorum_server.node.node import Outcome

CONTENT_TYPE: Final = b"application/problem+json"

_TITLES: Final = {
    400: "Bad request", 401: "Unauthorized", 403: "Forbidden", 404: "Not found", 405: "Method not allowed",
    408: "Request timeout", 409: "Conflict", 410: "Gone",
    412: "Precondition failed", 413: "Content too large", 415: "Unsupported media type",
    416: "Range not satisfiable", 422: "Not valid", 428: "Precondition required",
    429: "Too many requests", 431: "Header fields too large", 500: "Internal error", 501: "Not implemented",
    502: "Bad gateway", 503: "Unavailable", 505: "HTTP version not supported", 507: "Disk nearly full",
}  # fmt: skip
_RETRY_AFTER_S: Final = 1

_UNKNOWN_FIELD = re.compile(r"Object contains unknown field `(.*?)`")
_MISSING_FIELD = re.compile(r"Object missing required field `(.*?)`")
_OTHER_LIMITS = re.compile(r"\b(documents|agents|members|sessions?|outcomes)\b")
"""The state machine reports LIMIT_EXCEEDED both for too many unfinished tasks and for other limits. This pattern recognizes the
other limits by the rejection's text.
"""
_OFFSET = re.compile(r" \(byte (\d+)\)")
_FORM = re.compile(rb"[\w.%+\[\]-]{1,100}=")
_FILE_NAME = re.compile(rb"[\w./-]{1,100}\.(nd)?json\Z")
_IN_KEY = "key` in `"
"""The start of msgspec's path when the invalid value is a key of a map."""
_PATH_MAX = 1024
"""A longer path cannot have come from msgspec and must be text that the client sent."""
_STEP = re.compile(r"\[(\d+|\.\.\.)\]|\.([^.\[\]]+)|^([^.\[\]$]+)")


def document(error: ProblemError) -> dict[str, Any]:
    """Returns the problem document as a dict."""
    body: dict[str, Any] = {
        "type": "about:blank",
        "title": "Memory nearly full" if error.code == MEMORY_FULL else _TITLES.get(error.status, "Error"),
        "status": error.status,
        "detail": error.detail,
        "code": error.code,
    }
    if error.field is not None:
        body["field"] = error.field
    body.update(error.extra)
    return body


def render(error: ProblemError) -> tuple[bytes, bytes]:
    """Returns the body and the extra header lines of an error response."""
    extra = error.headers
    if error.status in (429, 503, 507):
        extra += b"Retry-After: %d\r\n" % (error.retry_after_s or _RETRY_AFTER_S)
    return msgspec.json.encode(document(error)), extra


def refuse(status: int, code: str, detail: str) -> bytes:
    """Returns the problem document for a request that the HTTP parser rejected."""
    return msgspec.json.encode(document(ProblemError(detail, status=status, code=code)))


def step(name: str) -> str:
    """Escapes a name for use as a segment of a JSON pointer."""
    return name.replace("~", "~0").replace("/", "~1")


def steps(path: str) -> list[str]:
    """Splits a msgspec path such as `$.tasks[0].priority` into names and positions.

    msgspec writes `...` in place of a map's key.
    """
    return [index or name or first for index, name, first in _STEP.findall(path.removeprefix("$"))]


def pointer(path: str) -> str:
    """Converts a msgspec path to a JSON pointer such as `/tasks/0/priority`. The pointer stops at a map, whose key is unknown."""
    return "".join("/" + step(name) for name in takewhile("...".__ne__, steps(path)))


def _split_path(error: msgspec.ValidationError) -> tuple[str, str]:
    """Splits a msgspec error into its message and its path."""
    message, marked, path = str(error).rpartition(" - at `")
    if not marked or len(path) > _PATH_MAX or not path.endswith("`"):
        return str(error), ""
    return message, path[:-1].removeprefix(_IN_KEY).removeprefix("$")


def located(error: msgspec.ValidationError) -> tuple[str, list[str]]:
    """Returns msgspec's message and the path segments of the invalid value."""
    message, path = _split_path(error)
    return message, steps(path)


def from_validation(error: msgspec.ValidationError, base: str = "", text: bytes = b"", shape: Any = None) -> ProblemError:
    """Converts a validation error to a 422 whose field is a JSON pointer under `base`.

    If the JSON `text` is given, the detail quotes the invalid value. If its type `shape` is given, the detail suggests valid
    field names and enum values.
    """
    message, path = _split_path(error)
    segments = steps(path)
    schema_path = tuple("0" if segment.isdigit() else segment for segment in segments)
    where = base + pointer(path)
    if found := _UNKNOWN_FIELD.search(message):
        name = found.group(1)[:200]
        hint = "Remove it" if shape is None else field_hints.unknown_field(shape, schema_path, name)
        return InvalidError(f"unknown field {name!r}. {hint}", code="unknown_field", field=f"{where}/{step(name)}")
    if found := _MISSING_FIELD.search(message):
        name = found.group(1)
        return InvalidError(
            f"the field {name!r} is missing. Add it to the request", code="missing_field", field=f"{where}/{step(name)}"
        )
    is_key = f" - at `{_IN_KEY}" in str(error)
    choices = field_hints.enum_values(shape, schema_path) if shape is not None and message.startswith("Invalid enum") else ()
    name = _field_name(where)
    if is_key or "..." in segments:
        name = f"each {'key' if is_key else 'value'} in {name}"
        value = ""
    else:
        value = field_hints.value_at(text, segments)
    return InvalidError(field_hints.invalid_value(message, name, value, choices)[:400], field=where)


def _field_name(where: str) -> str:
    """Returns the name by which a message refers to the value at a JSON pointer."""
    parent, _, name = where.rpartition("/")
    return f"item {name} of {_field_name(parent)}" if name.isdigit() else name[:100] or "the body"


def from_decode(error: msgspec.DecodeError, base: str = "", text: bytes = b"") -> ProblemError:
    """Converts a decoding error to a 400, or to a 422 if the JSON is valid but does not match the schema.

    If `text` is given, the detail names the place of the error.
    """
    if isinstance(error, msgspec.ValidationError):
        return from_validation(error, base, text)
    detail = str(error)[:400] or "the body is not valid JSON"
    if not base and _FORM.match(text):
        detail = 'the body is form-encoded, but it must be JSON. Send {"name": "value"} instead of name=value'
    elif not base and _FILE_NAME.match(text):
        detail = f"the body is a file name instead of JSON. To send the file with curl, use -d @{text.decode()}"
    elif text and (stopped := _OFFSET.search(detail)):
        detail = f"{_OFFSET.sub('', detail)}: {place(text, int(stopped[1]))}"
    return MalformedError(detail, code="malformed_json", field=base or None)


def _holder(outcome: Outcome) -> dict[str, Any] | None:
    if not outcome.agent_id:
        return None
    return {"agent_id": outcome.agent_id, "epoch": outcome.epoch}


def _state(outcome: Outcome) -> dict[str, Any]:
    return {"holder": _holder(outcome), "epoch": outcome.epoch, "task_status": STATUSES[outcome.status]}


def from_outcome(outcome: Outcome, field: str | None = None) -> ProblemError:
    """Converts a command that the state machine rejected (`codec::outcome::Refusal`) to an error."""
    where = field if field is not None else (outcome.field or None)
    reason = outcome.reason
    detail = rejection_text.plain(outcome.detail, where) if reason is None else rejection_text.of_reason(*reason, where)
    match outcome.refusal:
        case Refusal.NOT_FOUND:
            return NotFoundError(detail or "the object was not found. Check its id and the tenant", field=where)
        case Refusal.EXISTS:
            return ConflictError(
                detail or "the id is already used by a request with a different body. Use a new id, or resend the original body",
                code="exists",
                field=where or "/id",
            )
        case Refusal.IDEMPOTENCY_MISMATCH:
            return InvalidError(
                detail
                or "the idempotency key was already used with a different body. Use a new key, or resend the original body",
                code="idempotency_mismatch",
                field=where or "Idempotency-Key",
            )
        case Refusal.WRONG_STATE:
            if outcome.detail == f"the task is {(status := STATUSES[outcome.status])}":
                detail = f"{detail} {rejection_text.COMMANDS[status]}."
            return ConflictError(
                detail or "the task's current status does not allow this request. Read the task to see its status",
                field=where,
                **_state(outcome),
            )
        case Refusal.STALE_EPOCH:
            return StaleEpochError(
                detail or "this attempt no longer holds the task, because its epoch is outdated. Stop working on the task",
                field=where,
                **_state(outcome),
            )
        case Refusal.STALE_AGENT:
            return StaleAgentError(
                detail or "the agent has registered again since this agent_epoch was issued. Use the newest agent_epoch",
                field=where,
                holder={"agent_epoch": outcome.agent_epoch},
            )
        case Refusal.PRECONDITION_FAILED:
            current = None
            if outcome.key_revision:
                current = {
                    "revision": outcome.key_revision,
                    "create_revision": outcome.create_revision,
                    "version": outcome.key_version,
                }
            return PreconditionFailedError(
                detail or "the key has changed since the given revision. Read it again, then retry", field=where, current=current
            )
        case Refusal.UNKNOWN_DEPENDENCY:
            return InvalidError(
                detail or "a dependency was not found. Check the ids in dependencies", code="unknown_dependency", field=where
            )
        case Refusal.UNKNOWN_BLOB:
            return InvalidError(detail, code="unknown_blob", field=where)
        case Refusal.CYCLE:
            return InvalidError(detail or "the dependencies form a cycle. Remove one of them", code="cycle", field=where)
        case Refusal.INVALID:
            return InvalidError(detail or "the request is not valid. Compare it with the API reference at /docs", field=where)
        case Refusal.LIMIT_EXCEEDED if not _OTHER_LIMITS.search(outcome.detail):
            return BusyError(
                detail or "the cluster has too many unfinished tasks. Retry later, or raise limits.live_tasks in the settings",
                code="too_many_live_tasks",
                retry_after_s=5,
            )
        case Refusal.TOO_LARGE:
            return ProblemError(
                detail or "the request is too large. Send less data, or upload it as a blob (docs/guides/files.md)",
                status=413,
                code="payload_too_large",
                field=where,
            )
        case Refusal.TOO_MANY | Refusal.LIMIT_EXCEEDED:
            return BusyError(
                detail or "a limit of the cluster has been reached. Retry later, or ask an operator to raise it",
                code="limit_exceeded",
                field=where,
                retry_after_s=5,
            )
        case Refusal.PROPOSER_UNKNOWN | Refusal.FORGOTTEN:
            return OutcomeUnknownError(
                "the node's session ended, so the command may or may not have been applied. Check the state, or retry "
                "with the same id or idempotency key"
            )
        case Refusal.STALE_TERM | Refusal.STALE_READ:
            return ConflictError(
                detail or "the state changed while the request was being processed. Retry the request", code="stale_read"
            )
        case Refusal.DISK_FULL:
            return StorageFullError(detail or "the disk is nearly full. Retry after space has been freed", retry_after_s=30)
        case Refusal.RESTORE_UNCONFIRMED:
            return restore.unconfirmed()
        case Refusal.WOULD_LOSE_QUORUM:
            return ConflictError(
                detail or "this change would leave the cluster without a quorum. Bring more voters online first",
                code="would_lose_quorum",
                field=where,
            )
        case Refusal.MEMBER_ALIVE:
            return ConflictError(detail or "the node is still running. Stop it first", code="member_alive", field=where)
        case Refusal.TENANT_LIMIT:
            return BusyError(
                detail or "the tenant has reached one of its limits. Retry later, or ask an operator to raise it",
                code="tenant_limit",
                field=where,
                retry_after_s=5,
            )
        case Refusal.LOCK_HELD | Refusal.STALE_TOKEN | Refusal.DEADLOCK:
            return _lock_refused(outcome, detail, where)
        case Refusal.BUDGET_EXHAUSTED | Refusal.UNKNOWN_BUDGET | Refusal.UNKNOWN_QUOTA:
            return _cost_refused(outcome, detail, where)
        case Refusal.CONVERSATION if reason is not None:
            return _session_refused(*reason, detail, where)
        case Refusal.SETTLED:
            return ConflictError(
                detail or "the conflict has already been resolved. Read it to see the outcome", code="settled", field=where
            )
        case Refusal.CONFLICT:
            return ConflictError(
                detail
                or "the request conflicts with another task, and the conflict policy rejects it. Retry later, or use "
                "another conflict_policy",
                code="conflict",
                field=where,
            )
        case Refusal.AGENT_ID_IN_USE:
            return ConflictError(detail, code="agent_id_in_use", field=where, headers=b"Retry-After: 1\r\n")
        case Refusal.TOO_MANY_STEPS:
            return ConflictError(detail, code="too_many_steps", field=where)
        case Refusal.JOURNAL_UNSUPPORTED:
            return ConflictError(detail, code="journal_unsupported", field=where)
        case Refusal.PART_FORGOTTEN:
            return GoneError(detail, code="forgotten", field=where)
        case Refusal.NEGOTIATION_OVER:
            return ConflictError(
                detail or "the negotiation is over. Read it to see the outcome", code="negotiation_over", field=where
            )
        case Refusal.PLAN_EXPECTED:
            return ConflictError(detail, code="plan_expected", field=where)
        case Refusal.TRANSACTION_TOO_LARGE:
            return ProblemError(
                detail or "the transaction is too large. Split it into several transactions",
                status=413,
                code="transaction_too_large",
                field=where,
            )
        case _:
            return ProblemError(
                detail or "the state machine rejected the command for an unexpected reason. This is a bug; please report it",
                code="internal_invariant",
            )


def _cost_refused(outcome: Outcome, detail: str, field: str | None) -> ProblemError:
    match outcome.refusal:
        case Refusal.BUDGET_EXHAUSTED:
            return ConflictError(
                detail or "the budget is exhausted. Raise its limits, or use another budget", code="budget_exhausted", field=field
            )
        case Refusal.UNKNOWN_BUDGET:
            return InvalidError(
                detail or "the budget was not found. Check the name, or create the budget", code="unknown_budget", field=field
            )
        case _:
            return InvalidError(
                detail or "the quota was not found. Check the name, or create the quota", code="unknown_quota", field=field
            )


def _session_refused(reason: str, arguments: Sequence[str], detail: str, field: str | None) -> ProblemError:
    if reason in ("session_busy", "session_in_use", "too_many_held"):
        return ConflictError(detail, code="session_busy", field=field, current_turn=arguments[0])
    if reason == "session_deleting":
        return ConflictError(detail, code="session_deleting", field=field)
    if reason == "turn_returned":
        return ConflictError(detail, code="turn_returned", field=field)
    return ConflictError(detail, code="turn_superseded", field=field)


def _lock_refused(outcome: Outcome, detail: str, field: str | None) -> ProblemError:
    lock = msgspec.json.decode(outcome.lock or b"{}")
    if outcome.refusal == Refusal.DEADLOCK:
        return ConflictError(detail, code="deadlock", field=field, circle=lock.get("circle"))
    code = "lock_held" if outcome.refusal == Refusal.LOCK_HELD else "stale_token"
    return ConflictError(detail, code=code, field=field, holder=lock.get("holder"))


def no_leader() -> ProblemError:
    """Returns the 503 for a node that knows no leader."""
    return UnavailableError(
        "this node knows no leader, so nothing was done. Retry in a moment, or use another node", code="no_leader"
    )
