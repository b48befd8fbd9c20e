"""Forwards `ctx.emit` output from an isolated child process to the agent, which sends it to the cluster (attempt/output.py).

While the agent is not reading, the child keeps the newest `OUTPUT_BYTES_MAX` bytes and counts the bytes that it drops.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any

from taskquorum.agent.attempt.output import REPLAYING, Emitted, utf8
from taskquorum.common.lease import Key
from taskquorum.common.output import NO_STEP, OUTPUT_BYTES_MAX, REPLAYED, Event, Piece, Run


class ChildOutput:
    """Buffers a child process's output. `emit` is thread-safe; everything else must run on the child's event loop."""

    def __init__(self, writer: asyncio.StreamWriter, send: Callable[[dict[str, Any], bytes], None]) -> None:
        self._writer = writer
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._key: Key | None = None
        self._emitted = Emitted()
        self._sent = 0
        """The output offset up to which text has either been sent to the agent or been reported to it as dropped."""
        self._sent_events = 0
        self._announced: set[Run] = set()
        """The step executions whose start has been reported to the agent."""
        self._is_due = False

    def begin(self, key: Key) -> None:
        with self._lock:
            self._key = key

    def end(self) -> None:
        """Sends the remaining output. Text that the function's threads emit afterwards is discarded."""
        with self._lock:
            self._key = None
        self._send_kept()
        self._emitted = Emitted()
        self._sent = 0
        self._sent_events = 0
        self._announced = set()

    def emit(self, key: Key, item: str | Event, step: str = "", begins: bool = False) -> None:
        encoded = utf8(item) if isinstance(item, str) else item
        with self._lock:
            if key != self._key:
                return
            self._emitted.add(encoded, step, begins, OUTPUT_BYTES_MAX)
            if self._is_due:
                return
            self._is_due = True
        asyncio.run_coroutine_threadsafe(self._send_when_drained(), self._loop)

    async def _send_when_drained(self) -> None:
        await self._writer.drain()
        self._send_kept()

    def _send_kept(self) -> None:
        with self._lock:
            tail = self._emitted.tail
            items = list[Piece | Event]()
            offset = tail.start
            lost_events = tail.events.start - self._sent_events
            self._sent_events = tail.events.end
            for event in tail.events.since(0):
                if event.offset > offset:
                    items += tail.pieces(offset, event.offset - offset)
                    offset = event.offset
                items.append(event)
            items += tail.pieces(offset, OUTPUT_BYTES_MAX)
            tail.trim(0)
            self._is_due = False
        for item in items:
            if isinstance(item, Event):
                self._send({"output_dropped": lost_events, "event": item.type, **self._source(item.run)}, item.data)
                lost_events = 0
            else:
                self._send({"output_dropped": item.offset - self._sent, **self._source(item.run)}, item.text)
                self._sent = item.offset + len(item.text)

    def _source(self, run: Run) -> dict[str, Any]:
        if run in (NO_STEP, REPLAYED):
            return {"step": REPLAYING} if run == REPLAYED else {}
        # The start of a step's output may have been dropped, so mark the first item that is actually sent as its start.
        begins = run not in self._announced
        self._announced.add(run)
        return {"step": run.step, "begins": begins}
