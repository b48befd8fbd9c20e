"""Presents a live or recorded model call to an HTTP client as the headers and the streamed body of a response."""

from __future__ import annotations

import functools
import re
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final, NamedTuple, cast

from taskquorum.agent.for_adapters import KeyMask
from taskquorum.integrations.models.apis import binary_type_of
from taskquorum.integrations.models.records import ModelResult
from taskquorum.integrations.models.streams import ModelStream, SyncModelStream
from taskquorum.integrations.models.tapes import Codec

_UNRECORDED_HEADERS: Final = re.compile(r"content-length|.*-encoding|connection|keep-alive|.*(cookie|auth|-key|-token$|secret).*")
_PADDING: Final = re.compile(r', ?"obfuscation": ?"[\w-]*"(?=}\s*$)', re.MULTILINE)


class Piece(NamedTuple):
    """A part of a streamed body. Only the first one has the headers."""

    text: str
    is_finishing: bool
    headers: dict[str, str] | None
    event: Any = None
    """The JSON in `text`, if it is one event that has just been parsed. It is not recorded."""


def _recorded(piece: Piece) -> tuple[str, bool, dict[str, str] | None]:
    """OpenAI pads its events with random text, which is left out because it cannot be compressed."""
    text = _PADDING.sub("", piece.text) if "obfuscation" in piece.text else piece.text
    return text, piece.is_finishing, piece.headers


PIECES: Final = Codec(_recorded, lambda fields: Piece(*fields))


def headers_of(response: Any) -> dict[str, str]:
    """Returns the headers of a response, without those that hold credentials or describe the transfer."""
    kept = {name: value for name, value in response.headers.items() if not _UNRECORDED_HEADERS.fullmatch(name)}
    return dict(KeyMask([response]).apply(kept))


def encoding_of(headers: dict[str, str] | None) -> str:
    """Returns the encoding used to store a stream as text. Binary streams use Latin-1, which accepts any bytes."""
    return "latin-1" if binary_type_of((headers or {}).get("content-type", "")) else "utf-8"


class _Body:
    last: tuple[bytes, Any] = (b"", None)
    """The bytes that the body has yielded last, and their `Piece.event`."""


class AsyncBody(_Body):
    """The body of a streamed response. `rebuild` returns it for a record that has no pieces."""

    def __init__(self, items: ModelStream, first: Piece | None, rebuild: Callable[[ModelResult], str]) -> None:
        self._items = items
        self.first = first
        self._rebuild = rebuild

    async def __aiter__(self) -> AsyncIterator[bytes]:
        piece = self.first
        encoding = encoding_of(self.first and self.first.headers)
        if piece is None:
            yield self._rebuild(await self._items.result()).encode()
        while piece is not None:
            # The caller may stop reading at this piece and finish the task, so wait until the call has been recorded.
            if piece.is_finishing:
                await self._items.result()
            chunk = piece.text.encode(encoding)
            self.last = (chunk, piece.event)
            yield chunk
            piece = await anext(self._items, None)

    async def aclose(self) -> None:
        await self._items.aclose()


class SyncBody(_Body):
    """The blocking form of `AsyncBody`."""

    def __init__(self, items: SyncModelStream, first: Piece | None, rebuild: Callable[[ModelResult], str]) -> None:
        self._items = items
        self.first = first
        self._rebuild = rebuild

    def __iter__(self) -> Iterator[bytes]:
        piece = self.first
        encoding = encoding_of(self.first and self.first.headers)
        if piece is None:
            yield self._rebuild(self._items.result()).encode()
        while piece is not None:
            if piece.is_finishing:
                self._items.result()
            chunk = piece.text.encode(encoding)
            self.last = (chunk, piece.event)
            yield chunk
            piece = next(self._items, None)

    def close(self) -> None:
        self._items.close()


def streamed_response(library: Any, request: Any, body: AsyncBody | SyncBody) -> Any:
    """Returns a response of `httpx` or `httpx2` with this body."""
    body.__class__ = with_base(
        cast(type, type(body)), library.AsyncByteStream if isinstance(body, AsyncBody) else library.SyncByteStream
    )
    headers = (body.first and body.first.headers) or {}
    headers = headers | {"content-type": binary_type_of(headers.get("content-type", "")) or "text/event-stream"}
    return library.Response(200, headers=library.Headers(headers, "utf-8"), stream=body, request=request)


@functools.cache
def with_base(body: Any, stream: type) -> Any:
    """Returns a body's class with the base class that `httpx` or `httpx2` requires of a stream."""
    return type(body.__name__, (body, stream), {})
