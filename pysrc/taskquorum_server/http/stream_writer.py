"""Passes a stream's messages to its connection in slices, at the pace at which the client reads them.

A connection copies whatever it is given. A large message therefore waits here, as one copy for all the streams that send it, and
a slow client costs only the slices in its connection's buffer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from taskquorum_server._http import Stream
from taskquorum_server.http.shared_bytes import SharedMessages

SLICE_BYTES: Final = 64 << 10
"""The size of one write to a connection.

Keep it at least as large as `PIECE_BYTES` in `_http.pyx`, because smaller writes can escape the HTTP server's memory limits for
slow readers. An equal size is enough, because the chunk header takes the write over that threshold.
"""


class StreamWriter:
    """The messages that one stream has yet to send. Call `flush` when the connection has drained, and `drop` when it is lost."""

    def __init__(self, stream: Stream, shared: SharedMessages, tenant: str | None) -> None:
        self._stream = stream
        self._shared = shared
        self._tenant = tenant
        self._waiting: deque[bytes] = deque()
        self._offset = 0
        """Number of bytes of the first waiting message that have been sent."""

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    def send(self, messages: Sequence[bytes]) -> None:
        """Sends as much as the connection accepts, and keeps the rest."""
        if not self._waiting and sum(map(len, messages)) <= SLICE_BYTES:
            self._stream.send(b"".join(messages))
            return
        rest = deque(filter(None, messages))
        while rest and not self._waiting and self._stream.writable:
            self._send_slice(rest)
        if self._shared.bytes_over_share(self._tenant, rest) <= SLICE_BYTES:
            self._waiting.extend(self._shared.hold(self._tenant, message) for message in rest)
            return
        # The tenant has no room to queue these messages. Move all unsent bytes to the connection's buffer, where the limit on
        # unread responses applies.
        unsent = b"".join([*self._waiting, *rest])[self._offset :]
        self.drop()
        self._stream.send(unsent)

    def flush(self) -> None:
        """Sends waiting messages until the connection's buffer is full."""
        while self._waiting and self._stream.writable:
            for message in self._send_slice(self._waiting):
                self._shared.release(self._tenant, message)

    def drop(self) -> None:
        """Discards the waiting messages."""
        self._offset = 0
        while self._waiting:
            self._shared.release(self._tenant, self._waiting.popleft())

    def _send_slice(self, messages: deque[bytes]) -> list[bytes]:
        """Sends the next slice of `messages`. Removes and returns the messages that are now completely sent."""
        parts = []
        sent = []
        room = SLICE_BYTES
        while messages and room:
            parts.append(part := messages[0][self._offset : self._offset + room])
            room -= len(part)
            self._offset += len(part)
            if self._offset == len(messages[0]):
                sent.append(messages.popleft())
                self._offset = 0
        self._stream.send(b"".join(parts))
        return sent
