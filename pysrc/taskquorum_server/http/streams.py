"""Sends open-ended streaming responses. New data is read when it appears, but never faster than the client consumes it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from taskquorum.errors import ProblemError
from taskquorum_server._http import Stream
from taskquorum_server.http import blob_references
from taskquorum_server.http.call import Call
from taskquorum_server.node.node import guarded

Subscribe = Callable[[Callable[[int], None]], Callable[[], None]]
"""Registers a callback that runs whenever there may be new data, and returns a function that unregisters it."""

Read = Callable[[], tuple[list[bytes], bool]]
"""Returns the next chunks, and whether more can be read immediately."""


class Framing(NamedTuple):
    """The parts of a stream's format other than its data: the first chunk, the encoding of errors and the keepalive interval."""

    preamble: bytes
    problem: Callable[[ProblemError], bytes]
    keepalive_s: float
    """A stream sends a keepalive after this many idle seconds, so that both sides can detect a broken connection."""


EVENTS: Final = Framing(
    b": taskquorum\n\n", lambda problem: b"event: problem\ndata: %b\n\n" % str(problem).encode().replace(b"\n", b" "), 15.0
)
"""The framing of server-sent events."""


class EventStream:
    """One client's stream.

    `read` returns new data, and ends the stream by raising ProblemError. `keepalive` returns the chunk to send when the stream is
    idle. `ended` is called when the stream ends. `subscribe` registers the wake-up callback, which by default runs on every state
    change.
    """

    def __init__(
        self,
        call: Call,
        content_type: bytes,
        read: Read,
        keepalive: Callable[[], bytes] = lambda: b":\n\n",
        ended: Callable[[], None] = lambda: None,
        subscribe: Subscribe | None = None,
        framing: Framing = EVENTS,
    ) -> None:
        self._call = call
        self._content_type = content_type
        self._read = read
        self._keepalive = keepalive
        self._ended = ended
        self._subscribe = subscribe or call.node.watch_events
        self._framing = framing
        self._stream: Stream | None = None
        self._unsubscribe: Callable[[], None] = lambda: None
        self._cancel: Callable[[], None] = lambda: None
        self._scheduled = False
        self._sent_at = 0.0

    def begin(self) -> None:
        """Starts the response and sends any data that is already available."""
        try:
            self._stream = self._call.stream(self._content_type, b"X-Accel-Buffering: no\r\n")
        except ProblemError:
            self._ended()
            raise
        if not self._stream.open:  # The client disconnected while the request waited, so `on_gone` will not be called.
            self._ended()
            return
        self._call.request.on_gone = self.end
        self._stream.on_drain = self.pump
        self._call.lifetime.streams.add(self)
        self._unsubscribe = self._subscribe(lambda _: self.pump())
        self._send_piece(self._stream, self._framing.preamble)
        self._schedule_keepalive(self._framing.keepalive_s)
        self.pump()

    def end(self, last: bytes = b"") -> None:
        """Sends a last chunk and ends the stream. The client may reconnect."""
        self._unsubscribe()
        self._cancel()
        self._ended()
        self._call.lifetime.streams.discard(self)
        if self._stream is not None:
            self._stream.send(last)
            self._stream.end()

    def pump(self) -> None:
        """Sends any new data, unless the client is not keeping up."""
        guarded(self._send, self._failed)

    def _send(self) -> None:
        stream = self._stream
        self._scheduled = False
        if stream is None or not stream.open or not stream.writable:
            return
        pieces, more = self._read()
        if pieces:
            self._send_piece(stream, b"".join(pieces))
        if more and stream.writable and not self._scheduled:
            self._scheduled = True
            self._call.loop.call_soon(self.pump)  # Yields to the event loop between two chunks.

    def _send_piece(self, stream: Stream, piece: bytes) -> None:
        stream.send(blob_references.shown(piece, self._call.request.headers))
        self._sent_at = self._call.loop.time()

    def _failed(self, problem: ProblemError) -> None:
        self.end(self._framing.problem(problem))

    def _schedule_keepalive(self, delay_s: float) -> None:
        self._cancel = self._call.call_later(delay_s, self._send_keepalive)

    def _send_keepalive(self) -> None:
        stream = self._stream
        if stream is None or not stream.open:
            return
        left = self._sent_at + self._framing.keepalive_s - self._call.loop.time()
        if left > 0:
            self._schedule_keepalive(left)
            return
        if stream.writable:
            self._send_piece(stream, self._keepalive())
        self._schedule_keepalive(self._framing.keepalive_s)
        self.pump()
