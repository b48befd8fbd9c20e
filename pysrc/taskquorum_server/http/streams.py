"""Sends open-ended streaming responses. New data is read when it appears, but never faster than the client consumes it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from taskquorum.errors import ProblemError
from taskquorum_server._http import Stream
from taskquorum_server.http import blob_references
from taskquorum_server.http.call import Call
from taskquorum_server.http.current_streams import Needs
from taskquorum_server.http.stream_writer import StreamWriter
from taskquorum_server.node.node import guarded

Subscribe = Callable[[Callable[[int], None]], Callable[[], None]]
"""Registers a callback that runs whenever there may be new data, and returns a function that unregisters it."""

Read = Callable[[], tuple[list[bytes], bool]]
"""Returns the next messages, and whether more can be read immediately.

Streams share the memory of equal messages, so return each message separately instead of joining them.
"""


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
        needs: Needs = Needs.NOTHING,
    ) -> None:
        self._call = call
        self._content_type = content_type
        self._read = read
        self._keepalive = keepalive
        self._ended = ended
        self._subscribe = subscribe or call.node.watch_events
        self._framing = framing
        self._needs = Needs.NOTHING if call.is_local else needs
        self._stream: Stream | None = None
        self._writer: StreamWriter | None = None
        self._is_ending = False
        self._unsubscribe: Callable[[], None] = lambda: None
        self._cancel: Callable[[], None] = lambda: None
        self._scheduled = False
        self._sent_at = 0.0
        self._clock = call.loop.time
        self.is_caught_up = False
        """True if everything that `read` had is sent, and the connection has room for more."""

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
        self._writer = StreamWriter(self._stream, self._call.lifetime.messages, self._call.tenant)
        self._call.request.on_gone = self.end
        self._stream.on_drain = self.pump
        self._call.lifetime.streams.add(self)
        self._call.lifetime.current_streams.add(self, self._needs, self._call.node.leader)
        self._unsubscribe = self._subscribe(lambda _: self.pump())
        self._write([self._framing.preamble])
        self._schedule_keepalive(self._framing.keepalive_s)
        self.pump()

    def end(self, *last: bytes) -> None:
        """Stops reading, and ends the stream once the waiting messages and `last` have been sent. The client may reconnect."""
        self.is_caught_up = False
        self._unsubscribe()
        self._cancel()
        self._ended()
        self._call.lifetime.streams.discard(self)
        self._call.lifetime.current_streams.discard(self)
        if self._stream is None or self._writer is None:
            return
        if self._stream.open and not self._is_ending:
            self._is_ending = True
            self._writer.send(last)
        self._finish(self._stream, self._writer)

    def _finish(self, stream: Stream, writer: StreamWriter) -> None:
        if not stream.open:
            writer.drop()
        elif writer.is_empty:
            stream.end()
        else:
            self._call.request.on_gone = self.end  # Set the callback again, because revoking the request's token clears it.

    def pump(self) -> None:
        """Sends any new data, unless the client is not keeping up."""
        guarded(self._send, self._failed)

    def push(self, message: bytes) -> None:
        """Sends a message without blob references in place of a call of `read`. The stream must be caught up."""
        assert self._stream is not None and self._writer is not None
        self._writer.send((message,))
        self._sent_at = self._clock()
        self.is_caught_up = self._stream.writable

    def _send(self) -> None:
        stream = self._stream
        writer = self._writer
        self.is_caught_up = False
        self._scheduled = False
        if stream is None or writer is None or not stream.open:
            return
        if not writer.is_empty:
            writer.flush()
            self._sent_at = self._clock()
        if self._is_ending:
            self._finish(stream, writer)
            return
        if not stream.writable:
            return
        messages, more = self._read()
        if messages:
            self._write(messages)
        self.is_caught_up = stream.writable and not more and not self._is_ending
        if more and stream.writable and not self._scheduled:
            self._scheduled = True
            self._call.loop.call_soon(self.pump)  # Yields to the event loop between two chunks.

    def _write(self, messages: list[bytes]) -> None:
        if self._writer is not None and not self._is_ending:
            self._writer.send(self._shown(messages))
            self._sent_at = self._clock()

    def _shown(self, messages: list[bytes]) -> list[bytes]:
        headers = self._call.request.headers
        return [blob_references.shown(message, headers) for message in messages]

    def _failed(self, problem: ProblemError) -> None:
        self.end(self._framing.problem(problem))

    def _schedule_keepalive(self, delay_s: float) -> None:
        self._cancel = self._call.call_later(delay_s, self._send_keepalive)

    def _send_keepalive(self) -> None:
        stream = self._stream
        if stream is None or not stream.open or self._is_ending:
            return
        left = self._sent_at + self._framing.keepalive_s - self._clock()
        if left > 0:
            self._schedule_keepalive(left)
            return
        if stream.writable:
            self._write([self._keepalive()])
        self._schedule_keepalive(self._framing.keepalive_s)
        self.pump()
