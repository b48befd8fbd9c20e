"""What an isolated function emits, on its way to the agent, which sends it on (`output.py`).

What always holds: while the agent does not read, the process keeps the newest `OUTPUT_BYTES_MAX` and counts the rest.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

from taskquorum.agent.output import utf8
from taskquorum.common.lease import Key
from taskquorum.common.output import OUTPUT_BYTES_MAX, Tail


class ChildOutput:
    """Made in the process's loop. `emit` is for any thread, all else for that loop."""

    def __init__(self, writer: asyncio.StreamWriter, send: Callable[[dict[str, Any], bytes], None]) -> None:
        self._writer = writer
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._key: Key | None = None
        self._tail = Tail()
        self._is_due = False

    def begin(self, key: Key) -> None:
        with self._lock:
            self._key = key

    def end(self) -> None:
        """Sends the rest. What a thread of the function emits later belongs to no attempt."""
        with self._lock:
            self._key = None
        self._send_kept()

    def emit(self, key: Key, text: str) -> None:
        encoded = utf8(text)
        with self._lock:
            if key != self._key:
                return
            self._tail.write(self._tail.end, encoded)
            self._tail.trim(OUTPUT_BYTES_MAX)
            if self._is_due:
                return
            self._is_due = True
        asyncio.run_coroutine_threadsafe(self._send_when_drained(), self._loop)

    async def _send_when_drained(self) -> None:
        await self._writer.drain()
        self._send_kept()

    def _send_kept(self) -> None:
        with self._lock:
            tail, self._tail, self._is_due = self._tail, Tail(), False
        if len(tail):
            dropped, text = tail.read(0, OUTPUT_BYTES_MAX)
            self._send({"output_dropped": dropped}, text)
