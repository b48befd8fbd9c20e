"""Lets a busy agent handle the text of a model's stream once for each update of the page, instead of once for each token.

A reader in an asyncio task of its own collects the text, and the framework gets each batch as one delta. Any other event ends the
batch as soon as it is read.

Waking the HTTP client costs more than everything else, so the reader pauses between batches, and the tokens wait in the socket.
It resumes early if the socket goes quiet, because the stream may have ended. Where a stream has no socket of its own to watch, as
with HTTP/2, the reader never pauses.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import sys
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, Final

from taskquorum import Context
from taskquorum.agent.for_adapters import holding_text, send_output, spawn
from taskquorum.integrations.models.apis.api import Api, TextDelta
from taskquorum.integrations.models.batch_clock import batch_clock, collect
from taskquorum.integrations.models.openings import original_body
from taskquorum.integrations.models.text_deltas import Chunk, deltas_in, joined

if sys.platform != "win32":
    from fcntl import ioctl
    from termios import FIONREAD

QUIET_S: Final = 0.027
"""A paused reader resumes if its socket has received nothing for this long."""
UNREAD_BYTES_MAX: Final = 16 << 10
"""It also resumes if this much has arrived, because a full socket would slow the provider down."""
FLUSH_ROUNDS_MAX: Final = 5
"""A stop takes another round if more text follows an event that has ended the batch, such as a keep-alive."""


class TextBatches:
    """The batches of one streamed response. Create it on the event loop that reads the response."""

    def __init__(self, ctx: Context, api: Api, response: Any) -> None:
        self._ctx = ctx
        self._api = api
        self._clock = batch_clock(asyncio.get_running_loop())
        self._socket = _own_socket(response)
        self._held: list[TextDelta] = []
        self._chunk_count = 0
        self._reader: asyncio.Task[bytes] | None = None
        self._may_read = asyncio.Event()
        self._is_paused = False
        self._is_collecting = False
        self._is_due = asyncio.Event()
        self._is_handled = asyncio.Event()
        self._unread_bytes = 0
        self._grown_at = 0.0

    def begins_after(self, chunk: Chunk) -> bool:
        """Returns whether to batch the text that follows a chunk which the framework has just handled."""
        self._chunk_count += 1
        if not any(delta.text.strip() for delta in deltas_in(chunk, self._api)):
            return False
        self._clock.open_streams.add(self)
        return self._clock.is_busy

    async def read(self, chunks: AsyncIterator[Chunk]) -> AsyncGenerator[bytes]:
        """Yields batches of text, and finally the first chunk that has anything else."""
        reader = spawn(self._clock.loop, self._read_text(chunks), contextvars.copy_context())
        reader.add_done_callback(lambda _: self._is_due.set())
        self._reader = reader
        self._is_handled.set()
        self._clock.add(self)
        try:
            with holding_text(self._ctx, self._flush):
                while self._held or not reader.done():
                    if not reader.done():
                        await self._is_due.wait()
                        self._is_due.clear()
                    if self._held:
                        self._is_handled.clear()
                        yield self._take()
                        if not reader.done():
                            send_output(self._ctx)
                    if not self._is_due.is_set():
                        self._is_handled.set()
        finally:
            await self._stop_reader()
        if rest := reader.result():
            yield rest

    async def close(self) -> None:
        """Stops reading. Call it before the response is closed."""
        if self._reader is not asyncio.current_task():  # httpx itself closes the response when the reader reaches its end.
            self._clock.open_streams.discard(self)
            await self._stop_reader()

    def _take(self) -> bytes:
        held = self._held
        self._held = []
        return joined(held, self._api)

    async def _read_text(self, chunks: AsyncIterator[Chunk]) -> bytes:
        async for chunk in chunks:
            self._chunk_count += 1
            deltas = deltas_in(chunk, self._api)
            if not deltas or not self._clock.is_busy:
                return chunk.data
            self._held += deltas
            if self._socket is not None and not self._may_read.is_set():
                await self._pause()
        return b""

    async def _pause(self) -> None:
        self._unread_bytes = 0
        self._grown_at = self._clock.loop.time()
        self._is_paused = True
        try:
            await self._may_read.wait()
        finally:
            self._is_paused = False

    async def _stop_reader(self) -> None:
        self._clock.remove(self)
        self._held = []
        self._is_handled.set()
        if self._reader is None:
            return
        if self._reader.cancel():
            await asyncio.wait([self._reader])
        if not self._reader.cancelled():
            self._reader.exception()  # asyncio would log an error that nobody has asked for.

    async def _flush(self) -> None:
        """Returns when the framework has handled all text that has arrived."""
        for _ in range(FLUSH_ROUNDS_MAX):
            earlier_count = self._chunk_count
            await collect([self])
            await self._is_handled.wait()
            if self._chunk_count == earlier_count:
                return

    # ---- what the clock calls ---------------------------------------------------------------------

    @property
    def held_count(self) -> int:
        """The number of deltas that have been read and not handed over."""
        return len(self._held)

    def watch_socket(self, now: float) -> None:
        """Resumes a paused reader, until the next call, if its socket is quiet or full."""
        if not self._is_paused:
            if not self._is_collecting:
                self._may_read.clear()
            return
        unread_bytes = _unread_bytes(self._socket)
        if unread_bytes != self._unread_bytes:
            self._unread_bytes = unread_bytes
            self._grown_at = now
        if now - self._grown_at >= QUIET_S or unread_bytes >= UNREAD_BYTES_MAX:
            self._may_read.set()

    def resume_reading(self) -> None:
        self._is_collecting = True
        self._may_read.set()

    def hand_over(self) -> None:
        """Passes the batch to the framework. The reader pauses after its next chunk."""
        self._is_collecting = False
        self._may_read.clear()
        if self._held:
            self._is_handled.clear()
            self._is_due.set()


def can_batch(response: Any) -> bool:
    """Returns whether the body comes straight from httpx's own transport.

    Other code, such as a timeout around the whole body, may rely on staying in the asyncio task that has begun to read.
    """
    body = getattr(original_body(response), "_stream", None)
    return type(body).__module__.endswith("._transports.default")


def _own_socket(response: Any) -> Any:
    """Returns the socket that carries only this response, or None if there is none or it cannot be watched."""
    network = response.extensions.get("network_stream")
    if sys.platform == "win32" or network is None or not response.http_version.startswith("HTTP/1"):
        return None
    return network.get_extra_info("socket")


def _unread_bytes(socket: Any) -> int:
    if sys.platform != "win32":
        with contextlib.suppress(OSError, ValueError):  # The socket has been closed.
            return int.from_bytes(ioctl(socket.fileno(), FIONREAD, bytes(4)), sys.byteorder)
    return 0
