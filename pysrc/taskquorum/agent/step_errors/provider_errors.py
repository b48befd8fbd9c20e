"""Recognises the errors of model providers: rate limits, rejected requests and temporary failures.

Errors are recognised by their attributes and the names of their classes, so no client library is imported.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator
from email.utils import parsedate_to_datetime
from typing import Any, Final

from taskquorum.agent.exceptions import TaskFailed

RATE_LIMITED_MAX: Final = 20
"""Maximum number of consecutive retries after rate limits before the error becomes the step's outcome."""
PAUSE_MS_MAX: Final = 86_400_000

RETRY_AFTER_MS_MAX: Final = 120_000
"""The longest pause that a provider's Retry-After can cause. The request is then sent again, and may be refused again."""
SHORT_PAUSE_MS_MAX: Final = 2_000
"""The longest Retry-After that `record_model_calls` waits out by itself."""

STEP_ERROR: Final = "taskquorum_step_error"
"""When the SDK turns a step's error into an HTTP response for a model client, it keeps the error under this key in the response's
`extensions`.
"""

_RECORDING: Final = "taskquorum.integrations.models.recording"
_CLIENT_PACKAGES: Final = (
    "openai.",
    "anthropic.",
    "google.genai.",
    "litellm.",
    "groq.",
    "mistralai.",
    "cohere.",
    f"{_RECORDING}.",
)
_BEDROCK_OPERATIONS: Final = ("Converse", "ConverseStream", "InvokeModel", "InvokeModelWithResponseStream")
_BEDROCK_STATUSES: Final = {"throttlingexception": 429, "serviceunavailableexception": 503, "modelnotreadyexception": 503}
_PASSING_STATUSES: Final = (408, 409, 424, 429)
_HOPELESS: Final = re.compile(
    r"insufficient_quota|billing_hard_limit_reached|billing_not_active|enforced_spend_limit_reached|Request too large"
    r"|budget_exceeded|limit: 0\b"
)
"""Matches the 429 errors for which a retry is pointless, such as an account without credit."""
_RETRY_DELAY: Final = re.compile(r"retryDelay\W+(\d+(?:\.\d+)?)s")
_CAUSES_MAX: Final = 8


def rate_limited_ms(error: BaseException, refused_before: int) -> int | None:
    """Returns the milliseconds to wait if the error is a provider's rate limit or overload, or None for any other error.

    The provider's Retry-After value is used if there is one. Otherwise the delay starts at a second and doubles up to a minute.
    `TaskFailed("rate_limited")` and the errors of the model clients, httpx, requests, aiohttp and urllib are recognised.
    """
    said_ms: float | None
    if isinstance(error, TaskFailed):
        if str(error.code) not in ("429", "rate_limited") or not error.attempt_retryable:
            return None
        said_ms = error.retry_after_ms
    else:
        from_client = _client_error(error)
        error = from_client or error
        if _status(error) not in ((429, 503, 529) if from_client else (429, 529)) or is_final(error):
            return None
        said_ms = min(_retry_after_ms(error) or 0, RETRY_AFTER_MS_MAX)
    return int(min(max(1, said_ms), PAUSE_MS_MAX)) if said_ms else min(60_000, 1_000 << refused_before)


def is_passed_on(error: BaseException | None) -> bool:
    """Returns whether this is a provider's error that is left for the model library to retry or raise.
    `integrations.models.recording` defines these errors, and passes them to the library as HTTP responses.
    """
    return type(error).__module__ == _RECORDING


def is_short_rate_limit(error: BaseException) -> bool:
    """Returns whether the error is a 429 whose Retry-After is at most `SHORT_PAUSE_MS_MAX`."""
    said_ms = _retry_after_ms(error)
    return _status(error) == 429 and said_ms is not None and said_ms <= SHORT_PAUSE_MS_MAX


def step_error_behind(error: BaseException) -> BaseException | None:
    """Returns the step's rate limit error that caused `error`, or None if there is none.

    A model library receives a step's error as an HTTP response, and then raises its own exception, which is `error`.
    """
    with contextlib.suppress(Exception):
        found: BaseException = error.response.extensions[STEP_ERROR]  # type: ignore[attr-defined]
        return found if rate_limited_ms(found, 0) else None
    return None


def is_final(error: BaseException) -> bool:
    """Returns whether a provider has refused a request for a reason that no retry changes, such as a bad key or no credit."""
    from_client = _client_error(error)
    status = _status(from_client or error) or 0
    if status == 429 and _HOPELESS.search(_text(from_client or error)):
        return True
    if status >= 400 and (should_retry := _should_retry(from_client or error)) is not None:
        return not should_retry
    return from_client is not None and 400 <= status < 500 and status not in _PASSING_STATUSES


def refusals_in(error: BaseException) -> list[tuple[int, str]]:
    """Returns the status and the text of a model client's error, or those of each such error in a group."""
    if isinstance(error, BaseExceptionGroup):
        return [refusal for one in error.exceptions for refusal in refusals_in(one)]
    from_client = _client_error(error)
    return [] if from_client is None else [(_status(from_client) or 0, _text(from_client))]


def is_free(error: BaseException) -> bool:
    """Returns whether the provider has certainly not charged, because it refused the request or never received it."""
    # Pydantic AI's group has an error for every model that was tried. Another group may omit requests that were billed.
    if isinstance(error, ExceptionGroup) and type(error).__name__ == "FallbackExceptionGroup":
        return all(map(is_free, error.exceptions))
    from_client = _client_error(error)
    if from_client is None:
        return is_final(error) or _status(error) in (429, 529)
    # Statuses 504 and 524 are gateway timeouts. The model may still have completed the request and charged for it.
    is_refused = (status := _status(from_client) or 0) >= 400 and status not in (504, 524)
    return is_refused or any(type(one).__name__ in ("ConnectError", "ConnectTimeout") for one in _causes(from_client))


def is_transient(error: BaseException) -> bool:
    """Returns whether the error is a lost connection, a timeout or a server error, after which the same request may succeed."""
    for one in _causes(error):
        if status := _status(one):
            # An error with status 200 happened in the middle of a stream, so a retry may succeed. Rate limits are excluded here,
            # because they are retried separately.
            may_pass = status == 200 or status >= 500 or status in _PASSING_STATUSES or bool(_should_retry(one))
            return may_pass and not is_final(error) and rate_limited_ms(error, 0) is None
        names = {kind.__name__ for kind in type(one).__mro__}
        if names & {"APIError", "TransportError", "ConnectionError", "TimeoutError"}:
            return True
    return False


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(_CAUSES_MAX):
        if error is not None:
            yield error
            error = error.__cause__


def _client_error(error: BaseException) -> BaseException | None:
    """Returns the error of the model client that caused this one. Frameworks wrap it in errors of their own."""
    for one in _causes(error):
        modules = [f"{kind.__module__}." for kind in type(one).__mro__]
        is_bedrock = "botocore.exceptions." in modules and getattr(one, "operation_name", "") in _BEDROCK_OPERATIONS
        if is_bedrock or any(module.startswith(_CLIENT_PACKAGES) for module in modules):
            return one
    return next((one for one in _causes(error) if any(kind.__name__ == "ModelHTTPError" for kind in type(one).__mro__)), None)


def _status(error: BaseException) -> int | None:
    with contextlib.suppress(Exception):  # The attributes may be properties of the user's own classes.
        response: Any = getattr(error, "response", None)
        if getattr(error, "operation_name", "") in _BEDROCK_OPERATIONS:
            named = _BEDROCK_STATUSES.get(response["Error"]["Code"].lower())
            return named or int(response.get("ResponseMetadata", {}).get("HTTPStatusCode", 200))
        is_from_google = type(error).__module__.startswith("google.genai")
        for source in (error, response):
            for name in ("status_code", "status", *["code"] * is_from_google):
                if isinstance(status := getattr(source, name, None), int):
                    return status
    return None


def _text(error: BaseException) -> str:
    said = ""
    with contextlib.suppress(Exception):  # The text of a response that has not been read raises an error.
        said = f"{error} {vars(error).get('code', '')} {getattr(error, 'body', '')}"
        said += str(getattr(getattr(error, "response", None), "text", ""))
    return said


def _headers(error: BaseException) -> dict[str, str]:
    found: dict[str, str] = {}
    with contextlib.suppress(Exception):
        response = getattr(error, "response", None)
        of_response = (
            response["ResponseMetadata"]["HTTPHeaders"] if type(response) is dict else getattr(response, "headers", None)
        )
        for headers in (of_response, getattr(error, "litellm_response_headers", None), getattr(error, "headers", None)):
            found |= {str(name).lower(): str(value) for name, value in (headers or {}).items()}
    return found


def _should_retry(error: BaseException) -> bool | None:
    return {"true": True, "false": False}.get(_headers(error).get("x-should-retry", ""))


def _retry_after_ms(error: BaseException) -> float | None:
    headers = _headers(error)
    with contextlib.suppress(TypeError, ValueError):
        if "retry-after-ms" in headers:
            return float(headers["retry-after-ms"])
        said = headers.get("retry-after", "")
        return 1000 * (float(said) if said[:1].isdigit() else parsedate_to_datetime(said).timestamp() - time.time())
    return None if (found := _RETRY_DELAY.search(_text(error))) is None else 1000 * float(found[1])
