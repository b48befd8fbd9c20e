"""Responses without an end: read when there is something new, never faster than the client reads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from taskquorum.errors import ProblemError
from taskquorum_server._http import Stream
from taskquorum_server.http import blob_references
from taskquorum_server.http.call import Call
from taskquorum_server.node.node import guarded

Subscribe = Callable[[Callable[[int], None]], Callable[[], None]]
"""Has a function called whenever there may be something to read; returns what ends that."""

Read = Callable[[], tuple[list[bytes], bool]]
"""Returns the next chunks, and whether there is more to read at once."""


class Framing(NamedTuple):
    """The framing of a stream, beside its data."""

    preamble: bytes
    problem: Callable[[ProblemError], bytes]
    keepalive_s: float
    """After so long without a chunk a stream sends a keepalive, so that both sides detect a broken connection."""


EVENTS: Final = Framing(
    b": taskquorum\n\n", lambda problem: b"event: problem\ndata: %b\n\n" % str(problem).encode().replace(b"\n", b" "), 15.0
)
"""Server-sent events."""


class Endable(Protocol):
    """What the app ends when it stops."""

    def end(self) -> None: ...


class EventStream:
    """One client's stream. `read` raises ProblemError to end it; `idle` is what keeps a silent connection alive; `ended` is
    called at its end; `subscribe` wakes it, by default every change of the state."""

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
        self._subscribe = subscribe or call.services.node.watch_events
        self._framing = framing
        self._stream: Stream | None = None
        self._unsubscribe: Callable[[], None] = lambda: None
        self._cancel: Callable[[], None] = lambda: None
        self._scheduled = False
        self._sent_at = 0.0

    def begin(self) -> None:
        """Starts the answer and sends what is there."""
        try:
            self._stream = self._call.stream(self._content_type, b"X-Accel-Buffering: no\r\n")
        except ProblemError:
            self._ended()
            raise
        if not self._stream.open:  # The client has left while the request waited: `on_gone` will not be called.
            self._ended()
            return
        self._call.request.on_gone = self.end
        self._stream.on_drain = self.pump
        self._call.services.streams.add(self)
        self._unsubscribe = self._subscribe(lambda _: self.pump())
        self._send_piece(self._stream, self._framing.preamble)
        self._schedule_keepalive(self._framing.keepalive_s)
        self.pump()

    def end(self, last: bytes = b"") -> None:
        """Ends the stream after a last chunk; the client may reconnect."""
        self._unsubscribe()
        self._cancel()
        self._ended()
        self._call.services.streams.discard(self)
        if self._stream is not None:
            self._stream.send(last)
            self._stream.end()

    def pump(self) -> None:
        """Sends what there is to read, if the client keeps up."""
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
            self._call.services.loop.call_soon(self.pump)  # Yields to the event loop between two chunks.

    def _send_piece(self, stream: Stream, piece: bytes) -> None:
        stream.send(blob_references.shown(piece, self._call.request.headers))
        self._sent_at = self._call.services.loop.time()

    def _failed(self, problem: ProblemError) -> None:
        self.end(self._framing.problem(problem))

    def _schedule_keepalive(self, delay_s: float) -> None:
        self._cancel = self._call.call_later(delay_s, self._send_keepalive)

    def _send_keepalive(self) -> None:
        stream = self._stream
        if stream is None or not stream.open:
            return
        left = self._sent_at + self._framing.keepalive_s - self._call.services.loop.time()
        if left > 0:
            self._schedule_keepalive(left)
            return
        if stream.writable:
            self._send_piece(stream, self._keepalive())
        self._schedule_keepalive(self._framing.keepalive_s)
        self.pump()
