"""Sends what functions emit to the leader, beside the log (docs/output.md).

The agent keeps a tail of each attempt's output and sends from the offset that the leader says it has. So a repeat adds nothing,
and a new leader, which has nothing, gets all that is kept.

What always holds: `emit` never waits for the network; one request is in flight at most; an attempt that emits nothing has no
state here, and an agent whose attempts emit nothing has no connection and no timer for it.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import sys
import threading
from collections.abc import Callable, Mapping
from typing import Any

import aiohttp
import orjson

from taskquorum.client.transport import Link, backoff_s, may_repeat
from taskquorum.common.json_values import printable
from taskquorum.common.lease import Key
from taskquorum.common.output import OUTPUT_BYTES_MAX, WRITE_BYTES_MAX, WRITES_MAX, Tail
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError

AGENT_BYTES_MAX = 64 << 20
"""Kept of all attempts together; beyond it each keeps an equal share."""
REQUEST_BYTES = 512 << 10
"""A request that has reached so many bytes of text takes no further attempt."""
BATCH_S = 0.02
"""After a request, so long output is collected for the next one, unless an attempt ends."""
PROBE_S = 2.0
"""So often silent attempts ask what the leader has: an agent does not learn of elections."""
REQUEST_S = 2.0
FLUSH_S = 3.0
"""So long the end of an attempt waits for its output."""
REFUSED_S = 30.0
"""So long nothing is sent after a refusal that no repeat mends, as by a server of an earlier release."""
LOST_MAX = 1_000
"""Attempts that were given up and whose sizes are remembered."""

log = logging.getLogger("taskquorum.agent")


def utf8(text: str) -> bytes:
    """Text as the cluster takes it."""
    return printable(text, sys.maxsize).encode()


class _Output:
    """Of one attempt."""

    __slots__ = ("acknowledged", "flushed", "is_deferred", "is_whole", "key", "tail")

    def __init__(self, key: Key, start: int) -> None:
        self.key = key
        self.tail = Tail(start)
        self.acknowledged = start
        """The offset up to which the leader has it."""
        self.is_deferred = False
        """The leader has asked for a pause."""
        self.flushed: asyncio.Future[None] | None = None
        """Made when the function has ended."""
        self.is_whole = False
        """The function has ended, and all that it emitted has come here."""


class OutputSender:
    """Made in the agent's loop. `emit` and `append` are for any thread, all else for that loop."""

    def __init__(self, link: Link, agent_id: str, is_running: Callable[[Key], bool]) -> None:
        """`link` is its own: a failure here must not move the agent's assignments to another server."""
        self._link = link
        self._path = f"/agents/{segment(agent_id)}/output"
        self._is_running = is_running
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._outputs: dict[Key, _Output] = {}
        self._due: dict[Key, _Output] = {}
        """Those that have something to send, longest waiting first."""
        self._lost: dict[Key, int] = {}
        """An attempt that is assigned again goes on behind what it has emitted."""
        self._share = OUTPUT_BYTES_MAX
        self._sending: asyncio.Task[None] | None = None
        self._has_due, self._has_ended = asyncio.Event(), asyncio.Event()
        self._is_refused = self._has_warned = False

    def emit(self, key: Key, text: str) -> None:
        self.append(key, utf8(text))

    def append(self, key: Key, text: bytes, dropped: int = 0) -> None:
        """`dropped` bytes came before the text and did not reach the agent."""
        if not text or not self._is_running(key):
            return
        with self._lock:
            output = self._outputs.get(key) or self._open(key)
            if output.flushed is not None:
                return
            output.tail.write(output.tail.end + dropped, text)
            output.tail.trim(self._share)
            if key in self._due or output.is_deferred:
                return
            self._due[key] = output
        with contextlib.suppress(RuntimeError):  # The loop has ended meanwhile.
            # Not in the function's context: the sender's warnings are no lines of that task's log.
            self._loop.call_soon_threadsafe(self._wake, context=contextvars.Context())

    def _open(self, key: Key) -> _Output:
        output = self._outputs[key] = _Output(key, self._lost.pop(key, 0))
        # A power of two, so that all tails are trimmed only when their number has doubled.
        share = min(OUTPUT_BYTES_MAX, AGENT_BYTES_MAX >> (len(self._outputs) - 1).bit_length())
        if share < self._share:
            for other in self._outputs.values():
                other.tail.trim(share)
        self._share = share
        return output

    def has_output(self, key: Key) -> bool:
        return key in self._outputs

    async def flush(self, key: Key, is_whole: bool) -> int:
        """Ends the attempt's output, and waits up to `FLUSH_S` until the leader has it; the bytes that it has not by then."""
        output = self._outputs.get(key)
        if output is None:
            return 0
        try:
            if not self._is_refused:
                with self._lock:
                    output.flushed, output.is_whole = self._loop.create_future(), is_whole
                self._mark_due(output)
                self._has_ended.set()
                await asyncio.wait_for(output.flushed, FLUSH_S)
        except TimeoutError:
            return max(0, output.tail.end - output.acknowledged)
        finally:
            self._remove(output)
        return 0

    def drop(self, key: Key) -> None:
        """The attempt is no longer the agent's."""
        if (output := self._outputs.get(key)) is not None:
            self._remove(output)
            with self._lock:
                if len(self._lost) >= LOST_MAX:
                    del self._lost[next(iter(self._lost))]
                self._lost[key] = output.tail.end

    async def close(self) -> None:
        if self._sending is not None:
            self._sending.cancel()
            await asyncio.wait([self._sending])
        await self._link.close()

    def _remove(self, output: _Output) -> None:
        with self._lock:
            if self._outputs.get(output.key) is output:
                del self._outputs[output.key]
                self._due.pop(output.key, None)
        if output.flushed is not None and not output.flushed.done():
            output.flushed.set_result(None)

    def _mark_due(self, output: _Output) -> None:
        with self._lock:
            if self._outputs.get(output.key) is output and not output.is_deferred:
                self._due[output.key] = output
        self._wake()

    def _resume(self, output: _Output) -> None:
        output.is_deferred = False
        self._mark_due(output)

    def _wake(self) -> None:
        self._has_due.set()
        if self._outputs and (self._sending is None or self._sending.done()):
            self._sending = asyncio.Task(self._send_all(), loop=self._loop, context=contextvars.Context())

    async def _send_all(self) -> None:
        """As long as any attempt has output."""
        probe_at, failures = self._loop.time() + PROBE_S, 0
        while self._outputs:
            if self._loop.time() >= probe_at:
                probe_at = self._loop.time() + PROBE_S
                for output in list(self._outputs.values()):
                    self._mark_due(output)
            self._has_due.clear()
            self._has_ended.clear()
            batch = self._take()
            if not batch:
                await _wait(self._has_due, probe_at - self._loop.time())
                continue
            server = self._link.server
            try:
                await self._send(batch)
            except (ProblemError, ServerUnreachableError, aiohttp.ClientError, OSError, TimeoutError) as error:
                failures += 1
                self._link.next_server(server)
                for output, _ in batch:
                    self._mark_due(output)
                await self._pause_after(error, failures)
            else:
                failures = 0
                await _wait(self._has_ended, BATCH_S)

    def _take(self) -> list[tuple[_Output, dict[str, Any]]]:
        batch: list[tuple[_Output, dict[str, Any]]] = []
        size = 0
        with self._lock:
            while self._due and size < REQUEST_BYTES and len(batch) < WRITES_MAX:
                output = self._due.pop(next(iter(self._due)))
                offset, text = output.tail.read(output.acknowledged, WRITE_BYTES_MAX)
                write = {"task_id": output.key[0], "epoch": output.key[1], "offset": offset, "text": text.decode()}
                batch.append((output, write | {"oldest": output.tail.start, "size": output.tail.end, "last": output.is_whole}))
                size += len(text)
        return batch

    async def _send(self, batch: list[tuple[_Output, dict[str, Any]]]) -> None:
        ending = [output.flushed is not None for output, _ in batch]
        body = orjson.dumps({"writes": [write for _, write in batch]})
        answer = await self._link.once("POST", self._path, body=body, timeout_s=REQUEST_S)
        for (output, _), had_ended, written in zip(batch, ending, answer.body["items"], strict=True):
            self._on_written(output, had_ended, written)

    def _on_written(self, output: _Output, had_ended: bool, written: Mapping[str, Any]) -> None:
        if written["status"] == "stale_epoch":
            self._remove(output)
        elif written["status"] == "deferred":
            with self._lock:
                output.is_deferred = True
                self._due.pop(output.key, None)
            self._loop.call_later(written["retry_after_ms"] / 1000, self._resume, output)
        else:
            output.acknowledged = written["offset"]
            if output.acknowledged < output.tail.end:
                self._mark_due(output)
            elif had_ended:
                self._remove(output)

    async def _pause_after(self, error: Exception, failures: int) -> None:
        if isinstance(error, ProblemError) and error.status == 429:
            await asyncio.sleep(1.0)  # The token's requests are needed for heartbeats and results.
        elif not isinstance(error, ProblemError) or may_repeat(error, True):
            await asyncio.sleep(min(backoff_s(failures), FLUSH_S / 10))
        elif failures >= len(self._link.servers):  # In a rolling upgrade another node may take it.
            await self._pause_refused(error)

    async def _pause_refused(self, problem: ProblemError) -> None:
        if not self._has_warned:
            self._has_warned = True
            is_old = problem.code in ("no_such_call", "method_not_allowed")
            log.warning("output of ctx.emit is dropped: %s", "the server is of an earlier release" if is_old else problem)
        self._is_refused = True
        for output in list(self._outputs.values()):
            if output.flushed is not None:
                self._remove(output)
        await asyncio.sleep(REFUSED_S)
        self._is_refused = False


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
