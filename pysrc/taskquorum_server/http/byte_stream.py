"""Streams a large binary response at the pace at which the client reads it.

If the response cannot be completed, the connection is aborted, so a client never mistakes a partial response for a complete one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing

from taskquorum.errors import ProblemError, UnavailableError
from taskquorum_server._http import Stream
from taskquorum_server.http.call import LOG, OCTETS, Call


class _Ending:
    """Aborts the response when the client disconnects, its token becomes invalid or the node stops."""

    def __init__(self, stream: Stream, woken: asyncio.Event) -> None:
        self._stream = stream
        self._woken = woken

    def end(self) -> None:
        self._stream.abort()
        self._woken.set()


def answer_later(call: Call, work: Callable[[], Awaitable[None]]) -> None:
    """Runs an asynchronous handler and turns its exceptions into error responses."""

    async def run() -> None:
        try:
            await work()
        except ProblemError as problem:
            call.fail(problem)
        except Exception:  # noqa: BLE001 — a bug in a handler is that request's 500.
            if not call.lifetime.is_stopping:
                LOG.exception(
                    "internal error in %s %s, responding with 500. This is a bug; please report it with this traceback",
                    call.request.method,
                    call.request.path,
                )
                call.fail(
                    ProblemError(
                        "the request failed because of a bug in the server. Please report it with the traceback in the node's log"
                    )
                )
        finally:
            if not call.request.is_answered:
                call.fail(UnavailableError("the node is stopping. Retry on another node", code="stopping"))

    call.lifetime.run(run())


async def send_bytes(call: Call, chunks: AsyncGenerator[bytes], extra: bytes = b"", status: int = 200) -> None:
    """Streams `chunks` as the response. An error before the first chunk is raised; a later OSError or ProblemError is logged."""
    async with aclosing(chunks):
        chunk = await anext(chunks, b"")
        stream = call.stream(OCTETS, extra, status)
        drained = asyncio.Event()
        ending = _Ending(stream, drained)
        stream.on_drain = drained.set
        call.request.on_gone = ending.end
        call.lifetime.streams.add(ending)
        try:
            while chunk and stream.open:
                stream.send(chunk)
                while stream.open and not stream.writable:
                    drained.clear()
                    await drained.wait()
                chunk = await anext(chunks, b"")
            stream.end()
        except (OSError, ProblemError) as error:
            LOG.error("the response to %s was aborted before it was complete: %s", call.request.path, error)
        finally:
            stream.abort()
            call.lifetime.streams.discard(ending)
