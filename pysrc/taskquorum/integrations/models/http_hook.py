"""Passes the model requests that a task sends through `httpx` or `httpx2` to a handler, whichever library has made them.

A handler is a generator, so that the same code serves async and blocking clients. It yields each request to send, receives the
response, and returns the response for the caller.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import importlib
import json
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from typing import Any, Final, NamedTuple, Protocol

from taskquorum import Context
from taskquorum.agent.for_adapters import current, follow_submits, running_loop, submitter
from taskquorum.common.patches import Patch
from taskquorum.integrations.models.apis import api_of
from taskquorum.integrations.models.apis.api import Api
from taskquorum.integrations.models.endpoints import Json
from taskquorum.integrations.models.exchanges import Exchange
from taskquorum.integrations.models.fair_reads import FREE_PIECES, fair_reads
from taskquorum.integrations.models.openings import opened, opened_sync
from taskquorum.integrations.models.text_batches import TextBatches, can_batch
from taskquorum.integrations.models.text_deltas import Chunk


class Outgoing(NamedTuple):
    """A request that a handler wants to have sent."""

    request: Any
    is_whole: bool = False
    """Whether the whole response is needed even for a streaming caller."""
    api: Api | None = None
    """If it is given, a stream of this API is read up to its first output, and an earlier error gets a status of its own."""


Handling = Generator[Outgoing, Any, Any]


class Recorder(Protocol):
    """Takes a request over. It gets the HTTP library, and a function that sends a request through the hook again."""

    def run_sync(self, library: Any, send: Callable[[Any], Any]) -> Any: ...
    async def run(self, library: Any, send: Callable[[Any], Any]) -> Any: ...


is_sending: Final = contextvars.ContextVar("taskquorum_hooked_request", default=False)
"""True while an async client sends a request that the hook has seen. Its transport may use another HTTP library."""


@functools.cache
def install(handler_for: Callable[[Any], Handling | Recorder | None]) -> None:
    """Wraps the clients' public `send` method. A request for which `handler_for` returns None is sent as usual."""
    follow_submits(current)
    for name in ("httpx", "httpx2"):
        with contextlib.suppress(ImportError):
            _wrap(importlib.import_module(name), handler_for)


def _wrap(library: Any, handler_for: Callable[[Any], Handling | Recorder | None]) -> None:
    send = library.Client.send
    send_async = library.AsyncClient.send

    @functools.wraps(send)
    def blocking(self: Any, request: Any, **options: Any) -> Any:
        if (variables := submitter(current)) is not None and api_of(request.url.path):
            return variables.run(blocking, self, request, **options)
        if (handling := handler_for(request)) is None:
            return send(self, request, **options)
        if not isinstance(handling, Generator):
            recorded = handling.run_sync(library, lambda sent: blocking(self, sent, **options | {"stream": True}))
            if not options.get("stream"):
                recorded.read()
            return recorded
        response = None
        while True:
            try:
                request, is_whole, api = handling.send(response)
            except StopIteration as end:
                return end.value
            response = send(self, request, **options)
            if api is not None and _has_events(response):
                response = opened_sync(library, response, api)
            if is_whole or response.is_client_error:
                response.read()

    @functools.wraps(send_async)
    async def awaiting(self: Any, request: Any, **options: Any) -> Any:
        if (variables := submitter(current)) is not None and api_of(request.url.path):
            return await asyncio.create_task(awaiting(self, request, **options), context=variables)
        if (handling := handler_for(request)) is None:
            return await send_async(self, request, **options)
        if not isinstance(handling, Generator):
            recorded = await handling.run(library, lambda sent: awaiting(self, sent, **options | {"stream": True}))
            if not options.get("stream"):
                await recorded.aread()
            return recorded
        response = None
        while True:
            try:
                request, is_whole, api = handling.send(response)
            except StopIteration as end:
                return end.value
            token = is_sending.set(True)
            try:
                response = await send_async(self, request, **options)
                if api is not None and _has_events(response):
                    response = await opened(library, response, api)
            finally:
                is_sending.reset(token)
            if is_whole or response.is_client_error:
                await response.aread()

    Patch.HTTPX.replace(library.Client, "send", blocking)
    Patch.HTTPX.replace(library.AsyncClient, "send", awaiting)


def _has_events(response: Any) -> bool:
    return bool(response.is_success) and "event-stream" in response.headers.get("content-type", "")


def with_body(request: Any, body: Json, suffix: str = "") -> Any:
    """Returns a copy of a request with another body, and with a suffix added to its path."""
    dropped = ("content-length", *["idempotency-key"] * bool(suffix))
    headers = [(name, value) for name, value in request.headers.multi_items() if name not in dropped]
    url = request.url.copy_with(path=request.url.path + suffix) if suffix else request.url
    return type(request)("POST", url, headers=headers, content=json.dumps(body).encode(), extensions=request.extensions)


def follow(response: Any, exchange: Exchange, batches_for: Context | None = None) -> None:
    """Passes the body of a response to the exchange, as the client reads it.

    With `batches_for`, a busy agent passes the text to an async client in batches, as part of that task's output.
    """
    kind = response.headers.get("content-type", "")
    exchange.is_stream = "event-stream" in kind or (exchange.asks_for_stream and "json" not in kind)
    if response.is_closed:
        exchange.feed(response.content)
        exchange.end()
        return
    if not can_batch(response):  # Ask now, because Anthropic's client is about to wrap the body to translate its errors.
        batches_for = None
    read = response.iter_bytes
    read_async = response.aiter_bytes
    close = response.close
    close_async = response.aclose
    is_reading = False
    batches: TextBatches | None = None

    def end() -> None:
        for name in ("iter_bytes", "aiter_bytes", "close", "aclose"):  # They form a reference cycle with the response.
            vars(response).pop(name, None)
        exchange.end()

    def iter_bytes(*arguments: Any, **options: Any) -> Iterator[bytes]:
        nonlocal is_reading
        try:
            is_reading = True
            for chunk in read(*arguments, **options):
                exchange.feed(chunk)
                is_reading = False
                yield chunk
                is_reading = True
        finally:
            end()

    async def read_chunks(*arguments: Any, **options: Any) -> AsyncGenerator[Chunk]:
        nonlocal is_reading
        try:
            is_reading = True
            async with contextlib.aclosing(read_async(*arguments, **options)) as chunks:
                async for data in chunks:
                    chunk = Chunk(data, exchange.feed(data))
                    is_reading = False
                    yield chunk
                    is_reading = True
        finally:
            end()

    async def aiter_bytes(*arguments: Any, **options: Any) -> AsyncIterator[bytes]:
        nonlocal batches
        loop = running_loop()
        reads = fair_reads(loop) if loop is not None and exchange.is_stream else None
        if reads is not None and batches_for is not None:
            batches = TextBatches(batches_for, exchange.api, response)
        count = 0
        chunks = read_chunks(*arguments, **options)
        try:
            async for chunk in chunks:
                count += 1
                if reads is not None and count > FREE_PIECES and (admission := reads.admit()) is not None:
                    await admission
                yield chunk.data
                if batches is not None and batches.begins_after(chunk):
                    async with contextlib.aclosing(batches.read(chunks)) as batched:
                        async for data in batched:
                            yield data
        finally:
            if batches is not None:
                await batches.close()
            await chunks.aclose()

    async def aclose() -> None:
        if batches is not None:
            await batches.close()
        await closing(close_async)

    def closing(method: Callable[[], Any]) -> Any:
        if not is_reading:  # httpx itself closes the response before it yields the last decoded bytes.
            end()
        return method()

    vars(response).update(iter_bytes=iter_bytes, aiter_bytes=aiter_bytes)
    vars(response).update(close=functools.partial(closing, close), aclose=aclose)
