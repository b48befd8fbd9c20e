"""The channels that carry assignments to an agent and its reports to the cluster (see docs/reference/api.md).

`StreamChannel` keeps one request open and receives assignments in its streamed response. It sends reports as separate requests.
`PollChannel` polls instead. It is used behind proxies that buffer responses or do not forward the routes of streams.

Every stream and every poll starts by listing the attempts that the agent holds, so the server resends any assignment that was
lost with an earlier connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import replace
from enum import Enum
from typing import Any, NamedTuple, Protocol

import aiohttp
import orjson

from taskquorum.agent.attempt.outbox import Answers, Batch, OutboxItem
from taskquorum.agent.attempt.progress import Report
from taskquorum.client.transport import (
    CONNECT_S,
    Link,
    backoff_s,
    parse_problem,
)
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import decode
from taskquorum.common.lease import Key
from taskquorum.common.protocol import REPEATABLE_HEADER
from taskquorum.common.urls import segment
from taskquorum.errors import NotFoundError, ProblemError, ServerUnreachableError, StaleAgentError

IDLE_S = 10.0
"""A stream is closed after this many seconds without a line. Servers send `ping` every 5 s."""
FIRST_LINE_S = 3.0
"""Seconds to wait for the first line of a stream. Servers send that line as soon as they open the stream."""
EMPTY_STREAMS_MAX = 2
"""After this many consecutive streams without any line, the agent assumes that a proxy is buffering them."""
STREAM_BYTES = 1 << 20
REPORT_S = 10.0
"""Seconds to wait for the response to a report before sending the report to the next server."""
POLL_WAIT_MS = 5_000
"""Maximum time that a poll waits for work. It is short so that the agent quickly leaves a server that hangs."""
POLL_SLACK_S = 3.0
"""Seconds that a poll's response may take beyond its wait time before the next server is tried."""
POLL_ITEMS_MAX = 200

log = logging.getLogger("taskquorum.agent")


class HeldAttempts(NamedTuple):
    """The attempts that the agent holds. It lists them to a server, so that the server sends only the missing ones."""

    running: list[Key]
    ended: list[Key]
    """Finished attempts whose results no server has acknowledged yet."""
    prefetched: list[Key]
    """Attempts that were assigned before a slot was free and have not started yet."""


class EventHandler(Protocol):
    """Handles the events that a channel receives."""

    def on_assignment(self, assignment: Mapping[str, Any]) -> bool:
        """Handles an assignment. Returns False if it is a duplicate."""

    def on_command(self, command: Mapping[str, Any]) -> None: ...

    def on_stream(self, is_open: bool) -> None: ...

    def on_steps(self, key: Key, last_number: int) -> None: ...

    def on_calls(self, calls: Sequence[Mapping[str, Any]]) -> None: ...

    def on_unregistered(self, problem: ProblemError) -> None:
        """Called when the registration has ended, or when the cluster rejects the agent with status 401 or 403."""

    def held_attempts(self) -> HeldAttempts: ...


def _items(keys: Sequence[Key]) -> list[dict[str, Any]]:
    return [{"task_id": task_id, "epoch": epoch} for task_id, epoch in keys]


def ends_registration(problem: ProblemError) -> bool:
    """Returns whether this error response means that the agent is no longer registered or is not authorized."""
    return problem.status in (401, 403) or problem.code in ("stale_agent", "unknown_agent")


class StreamFailure(Enum):
    """The reason why an agent stops using event streams."""

    UNREGISTERED = "the registration has ended"
    BUFFERED = "a proxy buffers streams"
    UNSUPPORTED = "a proxy does not forward the routes of streams"


class StreamChannel:
    """Receives assignments through an event stream and sends reports as separate requests."""

    def __init__(self, link: Link, agent_id: str, agent_epoch: int, handler: EventHandler) -> None:
        self._link = link
        self._path = f"/agents/{segment(agent_id)}"
        self._agent_epoch = agent_epoch
        self._handler = handler
        self._seq = 0
        self._reopen = asyncio.Event()
        self._is_unsupported = False
        """True if a report was sent to a server that does not have the report route."""

    def reopen(self) -> None:
        """Replaces the stream with a new one, which lists the attempts that the agent holds.

        This is needed after the agent has abandoned attempts that the server still considers assigned to it.
        """
        self._reopen.set()

    async def listen(self) -> StreamFailure:
        """Receives events until streams can no longer be used, and returns the reason."""
        failures = empty = 0
        while empty < EMPTY_STREAMS_MAX:
            server = self._link.server
            received = False
            self._reopen.clear()
            reading = asyncio.create_task(self._read(server))
            reopening = asyncio.create_task(self._reopen.wait())
            try:
                await asyncio.wait({reading, reopening}, return_when=asyncio.FIRST_COMPLETED)
                if self._is_unsupported:
                    self._is_unsupported = False
                    return StreamFailure.UNSUPPORTED
                if not reading.done():
                    continue
                received = reading.result()
                empty = 0 if received else empty + 1
            except ProblemError as problem:
                if ends_registration(problem):
                    self._handler.on_unregistered(problem)
                    return StreamFailure.UNREGISTERED
                if problem.status in (404, 405):
                    return StreamFailure.UNSUPPORTED
                log.info("%s rejected the event stream; trying the next server: %s", server, problem)
            except (aiohttp.ClientError, ServerUnreachableError, OSError, TimeoutError) as error:
                log.warning("%s is not responding (%s); trying the next server", server, error or type(error).__name__)
            finally:
                self._handler.on_stream(False)
                for task in (reading, reopening):
                    task.cancel()
                await asyncio.gather(reading, reopening, return_exceptions=True)
            failures = 0 if received else failures + 1
            self._link.next_server(server)
            if failures >= len(self._link.servers):
                await asyncio.sleep(backoff_s(failures))
        return StreamFailure.BUFFERED

    async def _read(self, server: str) -> bool:
        """Reads one stream until it closes. Returns whether any line was received."""
        self._seq += 1
        attempts = self._handler.held_attempts()
        held = _items([*attempts.running, *attempts.ended, *attempts.prefetched])
        body = {"agent_epoch": self._agent_epoch, "seq": self._seq, "held": held}
        headers = {"Content-Type": "application/json", "Accept-Encoding": "identity", REPEATABLE_HEADER: "1"}
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=IDLE_S)
        options: dict[str, Any] = {"data": orjson.dumps(body), "timeout": timeout, "read_bufsize": STREAM_BYTES}
        request = self._link.request(server, "POST", f"{self._path}/stream", None, headers, **options)
        received = False
        try:
            async with asyncio.timeout(FIRST_LINE_S) as first_line, request as response:
                if response.status >= 400:
                    raise parse_problem(response.status, await response.read(), response.headers.get("Retry-After"))
                async for lines in _whole_lines(response.content):
                    if not received:
                        received = True
                        first_line.reschedule(None)
                        self._handler.on_stream(True)
                    if not self._take(_parse_lines(lines)):
                        return True
        except aiohttp.ConnectionTimeoutError:
            raise
        except TimeoutError:
            log.info("%s sent nothing on the event stream; trying the next server", server)
        except (aiohttp.ClientError, OSError) as error:
            if not received:
                raise
            log.info("the event stream from %s was closed (%s); reconnecting", server, error or type(error).__name__)
        return received

    def _take(self, items: Iterable[Mapping[str, Any]]) -> bool:
        """Handles lines of the stream. Returns False if one of them marks the end of the stream."""
        for item in items:
            if "assign" in item:
                self._handler.on_assignment(item["assign"])
            elif "command" in item:
                self._handler.on_command(item["command"])
            elif "steps" in item:
                self._handler.on_steps((item["steps"]["task_id"], item["steps"]["epoch"]), item["steps"]["last_number"])
            elif "call" in item:
                self._handler.on_calls([item["call"]])
            elif "end" in item:
                if item["end"] == "stale_agent":
                    raise StaleAgentError(
                        "a newer registration with the same agent id has replaced this one. Give each agent process its own id."
                    )
                if item["end"] == "unknown_agent":
                    raise NotFoundError(
                        "the cluster no longer has this agent registered, so the agent must register again", code="unknown_agent"
                    )
                return False
        return True

    async def report(self, batch: Batch) -> Answers:
        body: dict[str, Any] = {"agent_epoch": self._agent_epoch}
        if batch.begun:
            body["begun"] = _items([entry.key for entry in batch.begun])
        if batch.results:
            body["results"] = [entry.result for entry in batch.results]
        if batch.reports:
            body["progress"] = [report.to_wire(entry.key) for entry, report in batch.reports]
        if batch.bids:
            body["bids"] = batch.bids
        server = self._link.server
        try:
            path = f"{self._path}/report"
            answer = await self._link.once("POST", path, body=orjson.dumps(body), timeout_s=REPORT_S, is_repeatable=True)
        except Exception as error:
            self._link.next_server(server)
            if isinstance(error, ProblemError) and error.status in (404, 405) and not ends_registration(error):
                self._is_unsupported = True
                self._reopen.set()
                raise ServerUnreachableError(
                    f"{server} does not accept reports, so the agent falls back to polling. Check that the proxy in front of "
                    "the cluster forwards all routes"
                ) from error
            raise
        return Answers(answer.body.get("begun"), answer.body.get("progress"), answer.body.get("results"))


def _parse_lines(lines: bytes) -> Iterable[dict[str, Any]]:
    """Decodes lines of a stream. They need to be examined one by one only if one has a blob reference or unusual JSON."""
    each = list(filter(None, lines.split(b"\n")))
    if MEMBER_BYTES not in lines:
        with contextlib.suppress(orjson.JSONDecodeError):
            items: list[dict[str, Any]] = orjson.loads(b"[%b]" % b",".join(each))
            if len(items) == len(each):
                return items
    return map(_parse_line, each)


def _parse_line(line: bytes) -> dict[str, Any]:
    try:
        item: dict[str, Any] = decode(line)
    except ValueError as error:
        item = _salvaged(line, error)
    if "assign" in item:
        _mark(item["assign"], line)
    return item


def _mark(assignment: dict[str, Any], raw: bytes) -> None:
    """Sets `has_blobs` if the raw JSON may contain blob references, so that other assignments need not be searched for them."""
    if MEMBER_BYTES in raw:
        assignment["has_blobs"] = True


def _salvaged(line: bytes, error: ValueError) -> dict[str, Any]:
    """Recovers the task id, epoch and type from an assignment line that is not valid JSON, so that the attempt can be failed.

    Returns an empty dictionary for any other line.
    """
    found = {name: re.search(rb'"%s": ?"?([^",}]+)' % name.encode(), line) for name in ("task_id", "epoch", "task_type")}
    log.error(
        "a server sent invalid JSON (%s). Check for a proxy that modifies responses. The line starts with %.200r", error, line
    )
    if not line.startswith(b'{"assign"') or not all(found.values()):
        return {}
    named = {name: match[1].decode(errors="replace") for name, match in found.items() if match}
    return {"assign": {**named, "epoch": int(named["epoch"]), "unreadable": str(error)}}


async def _whole_lines(content: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """Yields an NDJSON stream in pieces of one or more whole lines. A single line may be several MiB long."""
    rest: list[bytes] = []
    async for chunk in content.iter_any():
        head, newline, tail = chunk.rpartition(b"\n")
        if newline:
            lines = b"".join([*rest, head])
            rest = []
            if lines.strip(b"\n"):
                yield lines
        if tail:
            rest.append(tail)


class PollChannel:
    """Uses long polls to wait for assignments and short polls to send reports."""

    def __init__(self, link: Link, agent_id: str, agent_epoch: int, handler: EventHandler) -> None:
        self._link = link
        self._agent_id = agent_id
        self._path = f"/agents/{segment(agent_id)}/poll"
        self._agent_epoch = agent_epoch
        self._handler = handler
        self._seq = 0
        self._duplicates = 0

    def reopen(self) -> None:
        """Does nothing, because every poll already lists the attempts that the agent holds."""

    async def listen(self) -> None:
        """Polls until the registration ends."""
        failures = 0
        while True:
            server = self._link.server
            try:
                await self._poll(POLL_WAIT_MS, Batch())
                failures = 0
            except ProblemError as problem:
                if ends_registration(problem):
                    self._handler.on_unregistered(problem)
                    return
                log.info("%s rejected a poll; retrying: %s", server, problem)
                failures += 1
            except (aiohttp.ClientError, ServerUnreachableError, OSError, TimeoutError) as error:
                log.warning("%s is not responding (%s); trying the next server", server, error or type(error).__name__)
                failures += 1
            if failures:
                await asyncio.sleep(backoff_s(failures))
            elif self._duplicates > 1:
                # The server keeps resending assignments that the agent already has. A few duplicates are normal, but further ones
                # would make the agent poll in a tight loop, so back off.
                await asyncio.sleep(backoff_s(self._duplicates))

    async def report(self, batch: Batch) -> Answers:
        """Sends a batch of reports. Each checkpoint needs a separate request, because a poll response does not confirm that it
        was saved.
        """
        if all(report.checkpoint is None for _, report in batch.reports):
            return await self._poll(0, batch)
        saves = [(entry, report) for entry, report in batch.reports if report.checkpoint is not None and not report.is_saved]
        refused = await asyncio.gather(*(self._save(*one) for one in saves))
        problems = {entry.key: problem for (entry, _), problem in zip(saves, refused, strict=True)}
        others = [(entry, report) for entry, report in batch.reports if report.checkpoint is None]
        answers = Answers()
        if others or batch.results or batch.bids or batch.begun:
            answers = await self._poll(0, replace(batch, reports=others))
        answers.reports = [
            {"accepted": False, "problem": problem} if (problem := problems.get(entry.key)) else {"accepted": True}
            for entry, _ in batch.reports
        ]
        return answers

    async def _save(self, entry: OutboxItem, report: Report) -> dict[str, Any] | None:
        """Sends one report that has a checkpoint. Returns the error document if the server rejected it."""
        fields = _without_sequence(report.to_wire(entry.key))
        del fields["task_id"]
        body = orjson.dumps({**fields, "agent_id": self._agent_id})
        try:
            await self._link.call("POST", f"/tasks/{entry.key[0]}/progress", body=body, safe=True, timeout_s=REPORT_S)
        except ProblemError as problem:
            if not problem.is_from_node:
                raise
            return {"status": problem.status, "code": problem.code, "detail": problem.detail}
        report.is_saved = True  # Do not send this checkpoint again if the poll with the rest of the batch fails.
        return None

    async def _poll(self, wait_ms: int, batch: Batch) -> Answers:
        self._seq += 1
        attempts = self._handler.held_attempts()
        held = attempts.running
        if batch.results:
            # Also list the finished attempts whose results are not in this batch, so that the server knows the agent still holds
            # them. Such an attempt may have run in a slot that one of this batch's results frees.
            sent = {entry.key for entry in batch.results}
            held = [*held, *(key for key in attempts.ended if key not in sent)]
        body: dict[str, Any] = {
            "agent_epoch": self._agent_epoch,
            "poll_seq": self._seq,
            "held": _items(held),
            "max": POLL_ITEMS_MAX,
            "wait_ms": wait_ms,
        }
        if attempts.prefetched:
            body["ahead"] = _items(attempts.prefetched)
        if batch.results:
            body["results"] = [entry.result for entry in batch.results]
        if batch.reports:
            body["progress"] = [_without_sequence(report.to_wire(entry.key)) for entry, report in batch.reports]
        if batch.bids:
            body["bids"] = batch.bids
        server = self._link.server
        try:
            timeout_s = wait_ms / 1000 + POLL_SLACK_S
            encoded = orjson.dumps(body)
            answer = await self._link.once("POST", self._path, body=encoded, timeout_s=timeout_s, raw=True, is_repeatable=True)
        except Exception:
            self._link.next_server(server)
            raise
        if not answer.body.lstrip().startswith(b"{"):
            raise ServerUnreachableError(f"{server} did not respond with JSON. Check the proxy in front of the cluster.")
        taken = decode(answer.body)
        for assignment in taken.get("assignments") or ():
            _mark(assignment, answer.body)
        return self._take(taken)

    def _take(self, answer: Mapping[str, Any]) -> Answers:
        commands = answer.get("commands") or ()
        assignments = answer.get("assignments") or ()
        for command in commands:
            self._handler.on_command(command)
        self._handler.on_calls(answer.get("calls") or ())
        taken = sum([self._handler.on_assignment(assignment) for assignment in assignments])
        # A server resends the "budget exhausted" command with every poll, so it counts as a duplicate too.
        warned = any(command.get("kind") == "budget" for command in commands)
        self._duplicates = self._duplicates + 1 if (assignments or warned) and not taken else 0
        return Answers(results=answer.get("results"))


def _without_sequence(report: dict[str, Any]) -> dict[str, Any]:
    """Removes the `sequence` field, because servers that predate streams reject unknown fields."""
    del report["sequence"]
    return report
