"""Holds a stream back until its first output, so that an earlier error reaches the client as an HTTP status.

Providers report rate limits and inputs that are too long inside a stream that has the status 200. Clients, frameworks and our own
retries recognise those errors only by their status.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from taskquorum.integrations.models import endings
from taskquorum.integrations.models.apis.api import Api
from taskquorum.integrations.models.bodies import with_base
from taskquorum.integrations.models.endpoints import Json
from taskquorum.integrations.models.server_events import ServerEvents
from taskquorum.integrations.models.tapes import json_bytes

_ERROR_EVENT: Final = "taskquorum_error_event"
_BODY_HEADERS: Final = ("content-type", "content-length", "content-encoding", "transfer-encoding")


def opened_sync(library: Any, response: Any, api: Api) -> Any:
    """Returns the response with its whole body still to be read, or an error response in its place."""
    opening = _Opening(api)
    if response.is_closed:
        opening.feed(response.content)
        return opening.outcome(library, response)
    body = response.stream = with_base(_SyncBody, library.SyncByteStream)(response.stream)
    try:
        # The body may be compressed, so a second response decodes it.
        decoder = library.Response(200, headers=response.headers, content=body.read_ahead(), request=response.request)
        for data in decoder.iter_bytes():
            if opening.feed(data):
                break
    except BaseException:
        response.close()
        raise
    if opening.error:
        response.close()
    return opening.outcome(library, response)


async def opened(library: Any, response: Any, api: Api) -> Any:
    """The async form of `opened_sync`."""
    opening = _Opening(api)
    if response.is_closed:
        opening.feed(response.content)
        return opening.outcome(library, response)
    body = response.stream = with_base(_AsyncBody, library.AsyncByteStream)(response.stream)
    try:
        decoder = library.Response(200, headers=response.headers, content=body.read_ahead(), request=response.request)
        async with contextlib.aclosing(decoder.aiter_bytes()) as decoded:
            async for data in decoded:
                if opening.feed(data):
                    break
    except BaseException:
        await response.aclose()
        raise
    if opening.error:
        await response.aclose()
    return opening.outcome(library, response)


def original_body(response: Any) -> Any:
    """Returns the body that the client's transport has given the response."""
    body = response.stream
    return body.original if isinstance(body, _AsyncBody) else body


def error_event(response: Any) -> Json | None:
    """Returns the stream event from which an error response was made, or None for any other response."""
    event: Json | None = response.extensions.get(_ERROR_EVENT)
    return event


class _Opening:
    """The events of a stream up to its first output or error."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._events = ServerEvents()
        self._last_event: Json = {}
        self.error: Json | None = None

    def feed(self, data: bytes) -> bool:
        """Returns whether the opening has ended."""
        for event in self._events.feed(data):
            self._last_event = event
            self.error = _error_in(event)
            if self.error or not self._api.is_opening(event):
                return True
        return False

    def outcome(self, library: Any, response: Any) -> Any:
        if not self.error:
            return response
        headers = [(name, value) for name, value in response.headers.multi_items() if name not in _BODY_HEADERS]
        return library.Response(
            endings.status_of(self.error) or 502,
            headers=[*headers, ("content-type", "application/json")],
            content=json_bytes({"type": "error", "error": self.error}),
            request=response.request,
            extensions={_ERROR_EVENT: self._last_event},
        )


def _error_in(event: Json) -> Json | None:
    match event:
        case {"error": {"failed_generation": str()}}:  # This error of Groq contains output, and another try may succeed.
            return None
        case {"error": dict(error)}:
            return error
        case {"error": str(message)} if message:
            return {"message": message}
        case {"type": "error"}:
            return {name: event.get(name) for name in ("code", "message", "param")}
        case {"type": "response.failed", "response": {"error": dict(error), **response}} if not response.get("output"):
            return error
    return None


class _SyncBody:
    """A body that delivers the chunks again which were read ahead."""

    def __init__(self, original: Any) -> None:
        self.original = original
        self._rest = iter(original)
        self._ahead: list[bytes] = []

    def read_ahead(self) -> Iterator[bytes]:
        for chunk in self._rest:
            self._ahead.append(chunk)
            yield chunk

    def __iter__(self) -> Iterator[bytes]:
        yield from self._ahead
        yield from self._rest

    def close(self) -> None:
        self.original.close()


class _AsyncBody:
    """The async form of `_SyncBody`."""

    def __init__(self, original: Any) -> None:
        self.original = original
        self._rest = aiter(original)
        self._ahead: list[bytes] = []

    async def read_ahead(self) -> AsyncIterator[bytes]:
        async for chunk in self._rest:
            self._ahead.append(chunk)
            yield chunk

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for chunk in self._ahead:
            yield chunk
        async for chunk in self._rest:
            yield chunk

    async def aclose(self) -> None:
        await self.original.aclose()
