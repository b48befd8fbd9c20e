"""An answer of many bytes, made no faster than the client reads it.

What always holds: an answer that is not whole ends with a broken connection, never as if it were.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing

from taskquorum.errors import ProblemError, UnavailableError
from taskquorum_server._http import Stream
from taskquorum_server.http.call import LOG, OCTETS, Call
from taskquorum_server.http.leader_proxy import run_in_background


class _Ending:
    """Breaks the answer off when the client leaves, its token ends or the node stops."""

    def __init__(self, stream: Stream, woken: asyncio.Event) -> None:
        self._stream, self._woken = stream, woken

    def end(self) -> None:
        self._stream.abort()
        self._woken.set()


def answer_later(call: Call, work: Callable[[], Awaitable[None]]) -> None:
    """Runs a handler that awaits; what it raises is answered."""

    async def run() -> None:
        try:
            await work()
        except ProblemError as problem:
            call.fail(problem)
        except Exception:  # noqa: BLE001 — a bug in a handler is that request's 500.
            if not call.services.stopping:
                LOG.exception("internal error: %s %s failed, answering 500", call.request.method, call.request.path)
                call.fail(ProblemError("the request failed"))
        finally:
            if not call.request.is_answered:
                call.fail(UnavailableError("the node is stopping", code="stopping"))

    run_in_background(call.services, run())


async def send_bytes(call: Call, chunks: AsyncGenerator[bytes, None], extra: bytes = b"", status: int = 200) -> None:
    """Raises what `chunks` raises before its first chunk; a later OSError or ProblemError is logged."""
    async with aclosing(chunks):
        chunk = await anext(chunks, b"")
        stream, drained = call.stream(OCTETS, extra, status), asyncio.Event()
        ending = _Ending(stream, drained)
        stream.on_drain, call.request.on_gone = drained.set, ending.end
        call.services.streams.add(ending)
        try:
            while chunk and stream.open:
                stream.send(chunk)
                while stream.open and not stream.writable:
                    drained.clear()
                    await drained.wait()
                chunk = await anext(chunks, b"")
            stream.end()
        except (OSError, ProblemError) as error:
            LOG.error("%s was broken off: %s", call.request.path, error)
        finally:
            stream.abort()
            call.services.streams.discard(ending)
