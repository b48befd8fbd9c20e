"""Selects the parts of HTTP requests and responses that are recorded with an exception, and provides them in a replay.

Requests, responses and headers are recognised by their attributes, so no HTTP library is imported. Request headers, request
bodies and cookies are never recorded.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

_KEPT_HEADER: Final = re.compile(r"retry|rate-?limit|request-?id|errortype|^content-type$|^date$|^location$|^etag$")
_HEADER_CLASSES: Final = frozenset(
    {"Headers", "CaseInsensitiveDict", "CIMultiDict", "CIMultiDictProxy", "HTTPMessage", "HTTPHeaderDict", "HeadersDict"}
)


def is_headers(value: Any) -> bool:
    return type(value).__name__ in _HEADER_CLASSES or isinstance(value, RecordedHeaders)


def kept_headers(headers: Any) -> dict[str, str]:
    """Returns the headers that describe rate limits, retries and the response itself."""
    return {str(name): str(value) for name, value in headers.items() if _KEPT_HEADER.search(str(name).lower())}


def request_parts(value: Any) -> dict[str, Any] | None:
    """Returns the arguments for a `RecordedRequest`, or None if the value is not a request."""
    method = _attribute(value, "method")
    url = _attribute(value, "url")
    return {"method": method, "url": str(url)} if isinstance(method, str) and url is not None else None


def response_parts(value: Any) -> dict[str, Any] | None:
    """Returns the arguments for a `RecordedResponse`, or None if the value is not a response. An unread body is not read."""
    status = _attribute(value, "status_code", "status")
    headers = _attribute(value, "headers")
    if not isinstance(status, int) or not hasattr(headers, "items"):
        return None
    content = _attribute(value, "_content", "_body")
    return {
        "status_code": int(status),
        "headers": RecordedHeaders(kept_headers(headers)),
        "_content": content if isinstance(content, bytes) else b"",
        "reason": str(_attribute(value, "reason_phrase", "reason") or ""),
        "url": str(_attribute(value, "url") or ""),
        "request": _attribute(value, "request"),
        "_is_true": bool(value),
    }


def _attribute(value: Any, *names: str) -> Any:
    for name in names:
        try:
            if (found := getattr(value, name)) is not None:
                return found
        except Exception:  # noqa: BLE001 — The properties of httpx raise RuntimeError for what has not been set.
            continue
    return None


class RecordedHeaders(Mapping[str, str]):
    """The recorded headers of a response. Names are compared without regard to case."""

    def __init__(self, headers: Mapping[str, str]) -> None:
        self._headers = {name.lower(): (name, value) for name, value in headers.items()}

    def __getitem__(self, name: str) -> str:
        return self._headers[name.lower()][1]

    def __iter__(self) -> Iterator[str]:
        return (name for name, _ in self._headers.values())

    def __len__(self) -> int:
        return len(self._headers)

    def __repr__(self) -> str:
        return f"RecordedHeaders({dict(self)!r})"


@dataclass
class RecordedRequest:
    """Takes the place of the request in a replayed exception."""

    method: str
    url: str

    @property
    def real_url(self) -> str:
        return self.url


@dataclass
class RecordedResponse:
    """Takes the place of the response in a replayed exception, with the attribute names of the common HTTP libraries."""

    status_code: int
    headers: RecordedHeaders
    _content: bytes = field(repr=False)
    reason: str
    url: str
    request: RecordedRequest | None
    _is_true: bool = field(repr=False)

    def __bool__(self) -> bool:
        """Returns the truth value of the original response. An error response is falsy in `requests` but truthy in `httpx`."""
        return self._is_true

    @property
    def status(self) -> int:
        return self.status_code

    @property
    def reason_phrase(self) -> str:
        return self.reason

    @property
    def content(self) -> bytes:
        return self._content

    @property
    def text(self) -> str:
        return self._content.decode(errors="replace")

    def json(self, **options: Any) -> Any:
        return json.loads(self._content, **options)

    @property
    def ok(self) -> bool:
        return self.status_code < 400

    @property
    def is_success(self) -> bool:
        return 200 <= self.status_code < 300

    @property
    def is_error(self) -> bool:
        return self.status_code >= 400

    @property
    def is_client_error(self) -> bool:
        return 400 <= self.status_code < 500

    @property
    def is_server_error(self) -> bool:
        return self.status_code >= 500
