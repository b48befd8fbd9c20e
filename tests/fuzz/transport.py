"""An asyncio transport without a socket, for driving the HTTP connection from a fuzz target."""

import asyncio
from typing import Any


class MemoryTransport(asyncio.Transport):
    """Collects what the server writes."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 2)})
        self.written = bytearray()
        self.has_written = asyncio.Event()
        self.closed = False
        self.paused = False

    def write(self, data: Any) -> None:
        self.written += data
        self.has_written.set()

    def close(self) -> None:
        self.closed = True

    abort = close

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing, because no write is ever buffered."""

    def is_closing(self) -> bool:
        return self.closed

    def can_write_eof(self) -> bool:
        return False

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None:
        self.paused = True

    def resume_reading(self) -> None:
        self.paused = False
