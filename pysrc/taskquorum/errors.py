"""The exception hierarchy for all expected failures. The server raises these, and the SDK rebuilds them from responses.

This module imports nothing else from the package, so it loads quickly.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar


class TaskquorumError(Exception):
    """The base class of taskquorum's errors. `retryable` is true if the same request may succeed later."""

    retryable: ClassVar[bool] = False


class ConfigError(TaskquorumError):
    """Raised when a node cannot start with its configuration. The message names the option."""


class ServerUnreachableError(TaskquorumError):
    """Raised when no server could be reached, or the connection broke before the response. The request may have been applied."""

    retryable = True


class ProblemError(TaskquorumError):
    """Raised when the server rejects a request. It represents a problem document (RFC 9457).

    Attributes:
        status: The HTTP status.
        code: A stable error code, such as `not_found`.
        detail: A description of the problem for people.
        field: The JSON pointer of the invalid field, or the name of a query parameter or header.
        retry_after_s: How long the server asks the client to wait before retrying.
        extra: Other fields of the document, which depend on the code, such as `holder`, `current` or `cycle`.
    """

    status: int = 500
    code: str = "internal"

    def __init__(
        self,
        detail: str,
        *,
        status: int | None = None,
        code: str | None = None,
        field: str | None = None,
        retry_after_s: int | None = None,
        headers: bytes = b"",
        **extra: Any,
    ) -> None:
        super().__init__(detail)
        self.detail = detail
        if status is not None:
            self.status = status
        if code is not None:
            self.code = code
        self.field = field
        self.retry_after_s = retry_after_s
        self.headers = headers
        self.extra = extra

    @property
    def is_from_node(self) -> bool:
        """Whether the error came from a taskquorum node, as opposed to a proxy or some other server."""
        return self.code not in ("unknown", "proxy_too_large")

    def __str__(self) -> str:
        where = f" at {self.field}" if self.field else ""
        return f"{self.status} {self.code}{where}: {self.detail}"


class MalformedError(ProblemError):
    """The request is not valid HTTP or JSON (status 400)."""

    status = 400
    code = "malformed"


class UnauthorizedError(ProblemError):
    """The token is missing, invalid, expired or revoked (status 401)."""

    status = 401
    code = "unauthorized"


class ForbiddenError(ProblemError):
    """The token does not have permission for this request (status 403). The message names the missing permission."""

    status = 403
    code = "forbidden"


class NotFoundError(ProblemError):
    """The task, key or other object does not exist (status 404)."""

    status = 404
    code = "not_found"


class ConflictError(ProblemError):
    """The request is not possible in the object's current state (status 409)."""

    status = 409
    code = "wrong_state"


class StaleEpochError(ConflictError):
    """The attempt with this epoch no longer holds the task (status 409). `extra["holder"]` is the current holder."""

    code = "stale_epoch"


class StaleAgentError(ConflictError):
    """The agent has registered again, so its earlier registration is no longer valid (status 409)."""

    code = "stale_agent"


class GoneError(ProblemError):
    """The requested revision has been compacted (status 410). `extra["oldest"]` is the oldest one that is still available."""

    status = 410
    code = "compacted"


class PreconditionFailedError(ProblemError):
    """The condition of a conditional write is not met (status 412). `extra["current"]` has the object's current state."""

    status = 412
    code = "precondition_failed"


class InvalidError(ProblemError):
    """The request is well-formed, but has an invalid value (status 422). `field` identifies the value."""

    status = 422
    code = "invalid"


class BusyError(ProblemError):
    """A limit has been reached (status 429). Retry the request later."""

    status = 429
    code = "busy"
    retryable = True


class UnavailableError(ProblemError):
    """The cluster cannot process the request at the moment, and did not apply it (status 503)."""

    status = 503
    code = "unavailable"
    retryable = True


class OutcomeUnknownError(UnavailableError):
    """The request may or may not have been applied (status 503). Retry it with the same idempotency key or task id."""

    code = "outcome_unknown"


class StillBusyError(BusyError, ServerUnreachableError):
    """The cluster kept rejecting the request because of a limit (status 429) until the client timed out. The request had no
    effect.

    It is a subclass of ServerUnreachableError, so code that catches that error after a timeout catches this one too.
    """


class StillUnavailableError(UnavailableError, ServerUnreachableError):
    """The cluster kept rejecting the request with the status 503 until the client timed out. The request had no effect.

    It is both a ServerUnreachableError and a ProblemError. To treat it as an outage, catch ServerUnreachableError first.
    """


class StorageFullError(ProblemError):
    """A node's disk or memory is nearly full, so new work is rejected (status 507). Running tasks can still complete."""

    status = 507
    code = "disk_full"
    retryable = True


_BY_CODE: dict[str, type[ProblemError]] = {
    "stale_epoch": StaleEpochError,
    "stale_agent": StaleAgentError,
    "outcome_unknown": OutcomeUnknownError,
}
_BY_STATUS: dict[int, type[ProblemError]] = {
    400: MalformedError,
    401: UnauthorizedError,
    403: ForbiddenError,
    404: NotFoundError,
    409: ConflictError,
    410: GoneError,
    412: PreconditionFailedError,
    422: InvalidError,
    429: BusyError,
    503: UnavailableError,
    507: StorageFullError,
}
_OWN_MEMBERS = frozenset({"type", "title", "status", "detail", "code", "field", "headers", "retry_after_s"})


def problem_error(status: int, document: Mapping[str, Any], retry_after_s: int | None = None) -> ProblemError:
    """Returns the exception that corresponds to a problem document in a response."""
    given = document.get("code")
    code = given if isinstance(given, str) and given else "unknown"
    kind = _BY_CODE.get(code) or _BY_STATUS.get(status) or ProblemError
    field = document.get("field")
    return kind(
        str(
            document.get("detail")
            or document.get("title")
            or "the response has no error details. Check the logs of the server, and of any proxy in front of it"
        ),
        status=status,
        code=code,
        field=field if isinstance(field, str) else None,
        retry_after_s=retry_after_s,
        **{str(name): value for name, value in document.items() if name not in _OWN_MEMBERS},
    )
