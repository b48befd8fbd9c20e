"""An incremental parser for server-sent events (WHATWG HTML §9.2). It does no I/O."""

from __future__ import annotations

from dataclasses import dataclass

MESSAGE_BYTES_MAX = 64 << 20
"""The largest message that the parser accepts. The events of a maximum-size graph take about a quarter of this."""


@dataclass(frozen=True, slots=True)
class SseMessage:
    """One server-sent event. `id` is None if the event had none, and `data` has its data lines joined by newlines."""

    id: str | None
    data: str


class SseParser:
    """Parses a stream of server-sent events as its bytes arrive."""

    def __init__(self) -> None:
        self._rest = b""
        self._id: str | None = None
        self._data: list[str] = []

    def feed(self, chunk: bytes) -> list[SseMessage]:
        """Adds the next chunk of the stream, and returns the messages that it completes.

        Raises ValueError if one is too large.
        """
        lines = (self._rest + chunk).split(b"\n")
        self._rest = lines.pop()
        if len(self._rest) + sum(map(len, self._data)) > MESSAGE_BYTES_MAX:
            raise ValueError(
                f"the server sent an event larger than {MESSAGE_BYTES_MAX} bytes. Check that the URL is that of a taskquorum node"
            )
        messages = []
        for raw in lines:
            line = raw.removesuffix(b"\r").decode()
            if line:
                self._field(line)
            elif self._id is not None or self._data:
                messages.append(SseMessage(self._id, "\n".join(self._data)))
                self._id = None
                self._data = []
        return messages

    def _field(self, line: str) -> None:
        name, _, value = line.partition(":")
        value = value.removeprefix(" ")
        if name == "id":
            self._id = value
        elif name == "data":
            self._data.append(value)
