"""Recognises the errors after which nobody knows whether a call has had its effect.

These are timeouts, connection errors, cancellations, crashes and 5xx responses. They are recognised by their attributes, their
messages and the names of their classes, so no client library is imported.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import re
from typing import Any, Final, TypeGuard

from taskquorum.agent.exceptions import StepFailed, TaskFailed
from taskquorum.common.json_values import NotJsonError, TooLargeError, text_of

_SERVICES: Final = (
    "service|server|gateway|backend|upstream|provider|api|database|db|host|network|node|cluster|broker|endpoint|system|transport"
    "|actor|replica|deployment"
)
_NAMES: Final = re.compile(
    r"Time[dD]?[oO]ut|DeadlineExceeded|TransportError|NetworkError|ProtocolError"
    r"|Connect(?!ed|ing)|ErrorConnecting|(^|Socket|Client|Server)NotConnected|(?<!Already)Disconnect"
    r"|Broken(Pipe|Resource|Executor|ProcessPool|ThreadPool|Worker|Stream|Socket)"
    r"|(^|Operation|Request|Call|Query|Task|Future|Stream|Upload|Rpc)Cancel(l?ed|lation)(Error|Exception)?$"
    rf"|(?i:{_SERVICES}|temporarily)Unavailable|^Unavailable(Error|Exception)?$"
    r"|ServerError|BadGateway|Incomplete(Read|Body)|ChunkedEncoding|PayloadError|BadStatusLine|HTTPClientError|EOFError|SSLError"
    r"|JSONDecodeError"
    r"|^(OperationalError|InterfaceError|gaierror)$"
)
"""Matches the names of the exception classes, including base classes, that leave an outcome unknown.

`JSONDecodeError` is included because a response that is not JSON is often a gateway's error page. The last three names come from
database drivers and DNS lookups.
"""
_CODES: Final = re.compile(
    r"time[d_ -]*out|deadline.?exceeded|connection|^econn|bad.?gateway|(server|network).?error"
    r"|^(internal|unknown|unavailable|deadline)$"
    rf"|({_SERVICES}|temporarily).?unavailable|(^|(http|status|{_SERVICES}).?)5(\d\d|xx)$|error.?5(0[0-4]|xx)$",
    re.IGNORECASE,
)
"""Matches the `TaskFailed` codes and gRPC status names that name a timeout, a connection or a 5xx status."""
_RETRYABLE_CODES: Final = re.compile(r"unavailable|deadline", re.IGNORECASE)
"""Matches the further codes that mean an outage if the program considers the error worth a retry."""
_CANCELLED: Final = re.compile(r"((operation|request|call|query|task|parent).?)?cancell?ed", re.IGNORECASE)
"""Matches the codes that mean that the call itself was cancelled."""
_MESSAGES: Final = re.compile(
    r"^5\d\d$|\b(http|status|status.code|returned|responded(\swith)?)\W{1,3}5\d\d\b"
    r"|\b(server error|bad gateway|service unavailable|timed out|timeout(?! (must|should|cannot|has to)\b))\b",
    re.IGNORECASE,
)
"""Matches messages that mention a timeout or a 5xx response, for programs that replace the original error with their own."""
_NETWORK_ERRNOS: Final = (errno.ENETDOWN, errno.ENETUNREACH, errno.ENETRESET, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENOTCONN)
_LOST_EXIT_CODES: Final = (28, 52, 56, 124, 137)
"""The exit codes of `curl` after a timeout or a lost response, of `timeout`, and of a shell whose command was killed."""
_STATUS_NAMES: Final = ("status_code", "status", "http_status", "code")
_REQUEST_TIMEOUT: Final = 408
_ERRORS_MAX: Final = 100


def is_unknown(error: BaseException, *, can_verify: bool = False) -> bool:
    """Returns whether the error, one of its causes or a member of its group leaves the outcome of the call unknown.

    With `can_verify`, a decision needs no person, so only the program's own verdict shows that nothing has happened.
    """
    if can_verify and not _is_verdict(error):
        return True
    found = [error]
    for one in found:
        with contextlib.suppress(Exception):  # The attributes may be properties of the user's own classes.
            if _is_unknown_itself(one):
                return True
        members = one.exceptions if isinstance(one, BaseExceptionGroup) else ()
        for cause in (one.__cause__, one.__context__, *members, *one.args):
            if isinstance(cause, BaseException) and all(cause is not other for other in found):
                found.append(cause)
            if len(found) > _ERRORS_MAX:
                return True
    return False


def _is_verdict(error: BaseException) -> TypeGuard[TaskFailed]:
    # `StepFailed` is not the program's own verdict. It only passes on the error of a nested step or child.
    return isinstance(error, TaskFailed) and not error.attempt_retryable and not isinstance(error, StepFailed)


def _is_unknown_itself(error: BaseException) -> bool:
    if isinstance(error, NotJsonError | TooLargeError):
        return error.what == "step"  # The function has returned, but its result could not be recorded.
    if _is_verdict(error):
        return bool(_CODES.search(str(error.code)))
    has_message = not isinstance(error, KeyError)
    if has_message and _MESSAGES.search(text_of(error)[:1_000]):
        return True
    if isinstance(error, TaskFailed):
        is_outage = error.attempt_retryable and _RETRYABLE_CODES.search(str(error.code)) is not None
        return is_outage or _is_unknown_code(str(error.code))
    if isinstance(error, asyncio.CancelledError) or any(_NAMES.search(kind.__name__) for kind in type(error).__mro__):
        return True
    if isinstance(error, OSError) and error.errno in _NETWORK_ERRNOS:
        return True
    if isinstance(exit_code := getattr(error, "returncode", None), int):
        return exit_code < 0 or exit_code in _LOST_EXIT_CODES  # A negative code is the signal that has killed the program.
    if any(kind.__name__ == "RpcError" for kind in type(error).__mro__) and callable(code := getattr(error, "code", None)):
        return _is_unknown_code(code().name)
    return any(type(one) is not bool and (500 <= one < 600 or one == _REQUEST_TIMEOUT) for one in _statuses(error))


def _is_unknown_code(code: str) -> bool:
    return bool(_CODES.search(code) or _CANCELLED.fullmatch(code))


def _statuses(error: BaseException) -> list[int]:
    response: Any = getattr(error, "response", None)
    found = [getattr(source, name, None) for source in (error, response) for name in _STATUS_NAMES]
    if type(response) is dict:  # botocore
        found.append(response.get("ResponseMetadata", {}).get("HTTPStatusCode"))
    return [one for one in found if isinstance(one, int)]
