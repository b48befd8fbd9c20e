"""Sends `ctx.emit` output to the leader, bypassing the Raft log (see docs/guides/streaming.md).

The agent keeps the tail of each attempt's output and sends from the offset that the leader has acknowledged. Retries are
therefore idempotent, and a new leader, which starts with no output, receives the whole tail.

Invariants:

* `emit` never waits for the network.
* At most one request is in flight.
* An attempt that emits nothing has no state here. If no attempt emits anything, there is no connection and no timer.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import sys
import threading
from collections.abc import Callable, Mapping
from hashlib import blake2b
from itertools import islice
from typing import Any

import aiohttp
import orjson

from taskquorum.agent.runtime.callers import call_on
from taskquorum.client.body_limits import is_too_large_for_proxy
from taskquorum.client.direct_posts import DirectPosts
from taskquorum.client.transport import Link, backoff_s, may_repeat
from taskquorum.common.json_values import printable
from taskquorum.common.lease import Key
from taskquorum.common.output import (
    NO_STEP,
    OUTPUT_BYTES_MAX,
    REPLAYED,
    STEP_CHARACTERS_MAX,
    WRITE_BYTES_MAX,
    WRITE_EVENTS_MAX,
    WRITE_SPANS_MAX,
    WRITES_MAX,
    Event,
    Run,
    Tail,
)
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError

AGENT_BYTES_MAX = 64 << 20
"""Maximum output kept for all attempts together. When the limit is reached, each attempt keeps an equal share."""
REQUEST_BYTES = 512 << 10
"""No further attempt's output is added to a request once it contains this many bytes of text."""
PROXY_REQUEST_BYTES_MIN = 8 << 10
"""The smallest value to which `REQUEST_BYTES` is reduced when a proxy rejects large requests."""
BATCH_S, BATCH_MAX_S = 0.02, 0.2
"""Shortest and longest time for which text is collected. Events, a step's first text and an attempt's last text do not wait."""
WRITES_PER_S = 150
"""Within those limits, the time grows with the number of streams, so that the agent sends this many writes a second."""
GAP_S = 0.005
"""Shortest time between the starts of two requests."""
LARGE_BYTES = 8 << 10
"""So much unsent text does not wait either, because collecting more would save little."""
PROBE_S = 2.0
"""Seconds between checks of how much output the leader has, for attempts that have nothing new to send.

A newly elected leader has no output, and these checks are how the agent finds out that it must resend it.
"""
REQUEST_S = 2.0
FLUSH_S = 3.0
"""Seconds for which a finished attempt waits for its output to reach the leader."""
REFUSED_S = 30.0
"""Seconds to stop sending after a rejection that a retry cannot fix, such as one for a missing permission."""
LOST_MAX = 1_000
"""Maximum number of abandoned attempts whose output size is remembered."""
RUNS_MAX = 20_000
"""Maximum number of steps per attempt for which the current execution is tracked."""
SPAN_BYTES_PER_TEXT_BYTE = 8
"""An attempt may use this many times as much memory for the step labels of its output as for the text itself."""
REPLAYING = "\0"
"""A placeholder step name that marks replayed text, which an earlier attempt has already emitted.

It cannot collide with a real step, because step names never contain NUL.
"""

log = logging.getLogger("taskquorum.agent")


def batch_s(stream_count: int) -> float:
    """Returns the time for which text is collected while this many attempts emit some."""
    return min(BATCH_MAX_S, max(BATCH_S, stream_count / WRITES_PER_S))


def utf8(text: str) -> bytes:
    """Encodes text as UTF-8, replacing characters that the cluster does not accept."""
    return (text if text.isprintable() else printable(text, sys.maxsize)).encode()


class Emitted:
    """The most recent output of one attempt, labelled with the step executions that emitted it."""

    __slots__ = ("_runs", "tail")

    def __init__(self, start: int = 0, first_event: int = 0) -> None:
        self.tail = Tail(start, first_event)
        self._runs: dict[str, Run] = {}

    def add(self, item: bytes | Event, step: str, begins: bool, bytes_max: int, dropped: int = 0) -> None:
        """Appends text or an event, and trims the buffer to at most `bytes_max` bytes.

        `dropped` is the number of bytes that are missing before the text, or the number of events missing before the event.
        """
        if isinstance(item, Event):
            event = item._replace(offset=self.tail.end, run=self._run(step, begins, self.tail.end) if step else NO_STEP)
            self.tail.events.write(self.tail.events.end + dropped, [event])
        else:
            offset = self.tail.end + dropped
            self.tail.write(offset, item, [(offset, self._run(step, begins, offset))] if step else ())
        self.tail.trim(bytes_max)
        while self.tail.span_bytes > SPAN_BYTES_PER_TEXT_BYTE * bytes_max:
            self.tail.trim(len(self.tail) * 7 // 8)

    def _run(self, step: str, begins: bool, offset: int) -> Run:
        if step == REPLAYING:
            return REPLAYED
        run = self._runs.pop(step, None)
        if run is None or begins:
            run = Run(_identifier(step), offset)
        self._runs[step] = run
        if len(self._runs) > RUNS_MAX:
            del self._runs[next(iter(self._runs))]
        return run


def _identifier(step: str) -> str:
    """Returns the step's identifier in a form that the server accepts. Different steps keep different identifiers."""
    if (shown := printable(step, STEP_CHARACTERS_MAX)) == step:
        return step
    return f"{shown[: STEP_CHARACTERS_MAX - 17]}~{blake2b(step.encode(errors='surrogatepass'), digest_size=8).hexdigest()}"


class _Output(Emitted):
    """The output of one attempt, and how much of it has been sent."""

    __slots__ = (
        "acknowledged",
        "acknowledged_events",
        "flushed",
        "is_deferred",
        "is_whole",
        "key",
        "sent_at",
        "step",
        "token_bytes",
        "tokens",
    )

    def __init__(self, key: Key, start: int, first_event: int) -> None:
        super().__init__(start, first_event)
        self.key = key
        self.acknowledged = start
        """The offset up to which the leader has acknowledged the output."""
        self.acknowledged_events = first_event
        self.sent_at = 0.0
        self.is_deferred = False
        """True if the leader has asked the agent to pause sending this output."""
        self.flushed: asyncio.Future[None] | None = None
        """Created when the task function has finished. Completes when there is nothing more to send."""
        self.is_whole = False
        """True if the task function has finished and all of its output has reached the agent."""
        self.step, self.tokens, self.token_bytes = "", list[bytes](), 0
        """The step that has emitted last, and its further text. That is added to the tail in one piece, which is much cheaper."""

    def settle(self, bytes_max: int) -> None:
        if self.tokens:
            self.add(b"".join(self.tokens), self.step, False, bytes_max)
            self.tokens = []
            self.token_bytes = 0


class OutputSender:
    """Sends the output of all attempts. `emit`, `append` and `hurry` are thread-safe; the rest runs on the agent's loop."""

    def __init__(self, link: Link, agent_id: str, is_running: Callable[[Key], bool]) -> None:
        """`link` must not be shared, because a failed output request must not move the agent's assignments to another server."""
        self._link = link
        self._posts = DirectPosts(link)
        self._indirect_until = 0.0
        self._has_delivered = False
        self._path = f"/agents/{segment(agent_id)}/output"
        self._is_running = is_running
        self._loop = asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._outputs: dict[Key, _Output] = {}
        self._due: dict[Key, _Output] = {}
        """The outputs that have text to send, longest waiting first."""
        self._urgent: dict[Key, _Output] = {}
        """Those of them that do not wait for the next batch."""
        self._lost: dict[Key, tuple[int, int]] = {}
        """The output size and event count of each abandoned attempt. If the attempt is assigned again, its output continues from
        there.
        """
        self._share = OUTPUT_BYTES_MAX
        self._sending: asyncio.Task[None] | None = None
        self._has_due = asyncio.Event()
        self._has_urgent = asyncio.Event()
        self._is_refused = self._has_warned = False
        self._request_bytes = REQUEST_BYTES

    def emit(self, key: Key, item: str | Event, step: str = "", begins: bool = False) -> None:
        """Queues text or an event for sending. `step` identifies the emitting step, and `begins` is true for the first item of
        each execution.
        """
        self.append(key, utf8(item) if isinstance(item, str) else item, 0, step, begins)

    def append(self, key: Key, item: bytes | Event, dropped: int = 0, step: str = "", begins: bool = False) -> None:
        """Queues encoded text or an event. `dropped` counts the bytes or events before it that never reached the agent."""
        if not (item or begins) or not self._is_running(key):
            return
        with self._lock:
            is_first = key not in self._outputs
            output = self._outputs.get(key) or self._open(key)
            if output.flushed is not None:
                return
            is_urgent = begins or is_first
            if (
                isinstance(item, Event)
                or is_urgent
                or dropped
                or step != output.step
                or output.token_bytes + len(item) > LARGE_BYTES
            ):
                output.settle(self._share)
                output.add(item, step, begins, self._share, dropped)
                output.step = step
                is_urgent |= isinstance(item, Event) or output.tail.end - output.acknowledged > LARGE_BYTES
            else:
                output.tokens.append(item)
                output.token_bytes += len(item)
            if output.is_deferred:
                return
            is_awake = bool(self._urgent if is_urgent else self._due)
            self._due[key] = output
            if is_urgent:
                self._urgent[key] = output
            if is_awake:
                return
        with contextlib.suppress(RuntimeError):  # The event loop has already been closed.
            # Use an empty context, so that the sender's warnings are not copied to the emitting task's log.
            self._loop.call_soon_threadsafe(self._wake, context=contextvars.Context())

    def _open(self, key: Key) -> _Output:
        output = self._outputs[key] = _Output(key, *self._lost.pop(key, (0, 0)))
        # Each attempt's share of the memory is rounded down to a power of two. Existing buffers then need trimming only when the
        # number of attempts doubles.
        share = min(OUTPUT_BYTES_MAX, AGENT_BYTES_MAX >> (len(self._outputs) - 1).bit_length())
        if share < self._share:
            for other in self._outputs.values():
                other.tail.trim(share)
        self._share = share
        return output

    def hurry(self, key: Key) -> None:
        """Sends an attempt's text without waiting for the next batch."""
        with self._lock:
            if key not in self._due:
                return
            is_awake = bool(self._urgent)
            self._urgent[key] = self._due[key]
        if not is_awake:
            call_on(self._loop, self._wake)

    def has_output(self, key: Key) -> bool:
        return key in self._outputs

    async def flush(self, key: Key, is_whole: bool) -> int:
        """Closes the attempt's output and waits up to `FLUSH_S` for the leader to receive it. Returns the number of undelivered
        bytes.
        """
        output = self._outputs.get(key)
        if output is None:
            return 0
        try:
            if not self._is_refused:
                with self._lock:
                    output.flushed = self._loop.create_future()
                    output.is_whole = is_whole
                    output.settle(self._share)
                self._mark_due(output)
                await asyncio.wait_for(output.flushed, FLUSH_S)
        except TimeoutError:
            return max(0, output.tail.end - output.acknowledged)
        finally:
            self._remove(output)
        return 0

    def drop(self, key: Key) -> None:
        """Discards the output of an attempt that the agent no longer holds."""
        if (output := self._outputs.get(key)) is not None:
            self._remove(output)
            with self._lock:
                if len(self._lost) >= LOST_MAX:
                    del self._lost[next(iter(self._lost))]
                self._lost[key] = output.tail.end, output.tail.events.end

    async def close(self) -> None:
        if self._sending is not None:
            self._sending.cancel()
            await asyncio.wait([self._sending])
        self._posts.close()
        await self._link.close()

    def _remove(self, output: _Output) -> None:
        with self._lock:
            if self._outputs.get(output.key) is output:
                del self._outputs[output.key]
                self._dequeue(output)
        if output.flushed is not None and not output.flushed.done():
            output.flushed.set_result(None)

    def _dequeue(self, output: _Output) -> None:
        self._due.pop(output.key, None)
        self._urgent.pop(output.key, None)
        output.settle(self._share)

    def _mark_due(self, output: _Output) -> None:
        with self._lock:
            if self._outputs.get(output.key) is output and not output.is_deferred:
                self._due[output.key] = output
                if output.flushed is not None or output.tail.end - output.acknowledged > LARGE_BYTES:
                    self._urgent[output.key] = output
        self._wake()

    def _resume(self, output: _Output) -> None:
        output.is_deferred = False
        self._mark_due(output)

    def _wake(self) -> None:
        self._has_due.set()
        if self._urgent:
            self._has_urgent.set()
        if self._outputs and (self._sending is None or self._sending.done()):
            self._sending = asyncio.Task(self._send_all(), loop=self._loop, context=contextvars.Context())

    async def _send_all(self) -> None:
        """Sends output for as long as any attempt has some."""
        probe_at = self._loop.time() + PROBE_S
        batch_at = 0.0
        failures = 0
        while self._outputs:
            if self._loop.time() >= probe_at:
                probe_at = self._loop.time() + PROBE_S / 4
                for output in list(self._outputs.values()):
                    if output.sent_at + PROBE_S < probe_at:
                        self._mark_due(output)
            self._has_due.clear()
            self._has_urgent.clear()
            is_early = (now := self._loop.time()) < batch_at
            if not (batch := self._take(self._urgent if is_early else self._due)):
                await (_wait(self._has_urgent, batch_at - now + 0.001) if is_early else _wait(self._has_due, probe_at - now))
                continue
            if not is_early:
                batch_at = now + (BATCH_S if self._due else batch_s(len(batch)))
            server = self._link.server
            try:
                await self._send(batch)
            except Exception as error:
                is_expected = isinstance(error, ProblemError | ServerUnreachableError | aiohttp.ClientError | OSError)
                if not is_expected and not failures:
                    log.exception("sending output failed unexpectedly and will be retried. Please report this bug.")
                failures += 1
                self._link.next_server(server)
                for output, _ in batch:
                    self._mark_due(output)
                await self._pause_after(error, failures)
            else:
                failures = 0
                self._has_delivered = True
                await asyncio.sleep(now + GAP_S - self._loop.time())

    def _take(self, outputs: dict[Key, _Output]) -> list[tuple[_Output, dict[str, Any]]]:
        batch: list[tuple[_Output, dict[str, Any]]] = []
        size = 0
        with self._lock:
            while outputs and size < self._request_bytes and len(batch) < WRITES_MAX:
                self._dequeue(output := next(iter(outputs.values())))
                write, write_bytes = _next_write(output, min(WRITE_BYTES_MAX, self._request_bytes))
                output.sent_at = self._loop.time()
                batch.append((output, write))
                size += write_bytes
        return batch

    async def _send(self, batch: list[tuple[_Output, dict[str, Any]]]) -> None:
        ending = [output.flushed is not None for output, _ in batch]
        answer = await self._request(orjson.dumps({"writes": [write for _, write in batch]}))
        for (output, write), had_ended, written in zip(batch, ending, answer["items"], strict=True):
            if written["status"] == "ok" and "events" in write:
                output.acknowledged_events = written["event_count"]
            self._on_written(output, had_ended, written)

    async def _request(self, body: bytes) -> Any:
        """Posts directly while requests succeed. Otherwise it uses the link, which can tell what has gone wrong."""
        response = None
        is_direct = self._has_delivered and self._loop.time() >= self._indirect_until and self._posts.is_possible
        if is_direct:
            async with asyncio.timeout(REQUEST_S):
                response = await self._posts.response_to(self._path, body)
        if isinstance(response, dict) and "items" in response:
            return response
        if is_direct:
            self._indirect_until = self._loop.time() + REFUSED_S
        return (await self._link.once("POST", self._path, body=body, timeout_s=REQUEST_S, is_repeatable=True)).body

    def _on_written(self, output: _Output, had_ended: bool, written: Mapping[str, Any]) -> None:
        if written["status"] == "stale_epoch":
            self._remove(output)
        elif written["status"] == "deferred":
            with self._lock:
                output.is_deferred = True
                self._dequeue(output)
            self._loop.call_later(written["retry_after_ms"] / 1000, self._resume, output)
        else:
            output.acknowledged = written["offset"]
            if output.acknowledged < output.tail.end or output.acknowledged_events < output.tail.events.end:
                self._mark_due(output)
            elif had_ended:
                self._remove(output)

    async def _pause_after(self, error: Exception, failures: int) -> None:
        if is_too_large_for_proxy(error) and self._request_bytes > PROXY_REQUEST_BYTES_MIN:
            self._request_bytes //= 2
        elif isinstance(error, ProblemError) and error.status == 429:
            # The token is rate limited. Pause, so that heartbeats and results can use the remaining requests.
            await asyncio.sleep(1.0)
        elif not isinstance(error, ProblemError) or may_repeat(error, True) or (error.status == 404 and not error.is_from_node):
            await asyncio.sleep(min(backoff_s(failures), FLUSH_S / 10))
        # Try every server first, because the rejection may come from one node or its proxy.
        elif failures >= len(self._link.servers):
            await self._pause_refused(error)

    async def _pause_refused(self, problem: ProblemError) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("ctx.emit output is being dropped because the cluster rejected it: %s", problem)
        self._is_refused = True
        for output in list(self._outputs.values()):
            if output.flushed is not None:
                self._remove(output)
        await asyncio.sleep(REFUSED_S)
        self._is_refused = False


def _next_write(output: _Output, bytes_max: int) -> tuple[dict[str, Any], int]:
    """Returns the write that continues where the leader's copy ends, and its approximate size in bytes."""
    tail = output.tail
    offset = max(output.acknowledged, tail.start)
    first_event = max(output.acknowledged_events, tail.events.start)
    events = list[Event]()
    size = 0
    for event in islice(tail.events.since(first_event), WRITE_EVENTS_MAX):
        if events and size + event.size > bytes_max:
            break
        events.append(event)
        size += event.size
    # Stop the text at the first event that does not fit in this request. Otherwise clients would receive that event after text
    # that was emitted later.
    if (unsent := tail.events.get(first_event + len(events))) is not None:
        bytes_max = min(bytes_max, unsent.offset - offset)
    pieces = list(islice(tail.pieces(offset, bytes_max), WRITE_SPANS_MAX)) if bytes_max > 0 else []
    text = b"".join(piece.text for piece in pieces)
    size += len(text)
    write: dict[str, Any] = {
        "task_id": output.key[0],
        "epoch": output.key[1],
        "offset": pieces[0].offset if pieces else offset,
        "text": text.decode(),
        "oldest": tail.start,
        "size": tail.end,
        "last": output.is_whole,
    }
    if tail.events.end:
        write |= {"first_event": first_event, "oldest_event": tail.events.start, "event_count": tail.events.end}
        write["events"] = [
            {
                "type": one.type,
                "data": one.data.decode(),
                "offset": one.offset,
                "step": one.run.step,
                "run": one.run.start,
            }
            for one in events
        ]
    if all(piece.run == NO_STEP for piece in pieces):
        return write, size
    spans = orjson.dumps([{"offset": piece.offset, "step": piece.run.step, "run": piece.run.start} for piece in pieces])
    return write | {"spans": orjson.Fragment(spans)}, size + len(spans)


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
