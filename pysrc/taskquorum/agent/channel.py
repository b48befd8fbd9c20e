"""How assignments reach an agent, and its reports the cluster (docs/api.md).

`StreamChannel` keeps one request open whose answer names assignments as they are made; reports are short requests beside it.
`PollChannel` polls, and lists with each poll what the agent holds: for servers without streams, and behind proxies that buffer an
answer until it is complete.

What always holds: what one connection loses is sent again on the next, because each begins with the attempts that the agent
holds.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import replace
from enum import Enum
from typing import Any, NamedTuple, Protocol

import aiohttp
import orjson
from yarl import URL

from taskquorum.agent.journal import Report
from taskquorum.agent.outbox import Answers, Batch, Entry
from taskquorum.client.transport import (
    CONNECT_S,
    Link,
    backoff_s,
    parse_problem,
)
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import decode
from taskquorum.common.lease import Key
from taskquorum.common.urls import segment, url_of
from taskquorum.errors import NotFoundError, ProblemError, ServerUnreachableError, StaleAgentError

IDLE_S = 10.0
"""A stream without a line for so long is closed; servers send `ping` every 5 s."""
FIRST_LINE_S = 3.0
"""And before its first line, which servers send when they open it."""
EMPTY_STREAMS_MAX = 3
"""After so many streams in a row without a line, a proxy on the way is taken to buffer them."""
STREAM_BYTES = 1 << 20
REPORT_S = 10.0
"""Longest time for a report's answer before it goes to the next server."""
POLL_WAIT_MS = 5_000
"""Longest wait of a poll for work. Short, so that a server that hangs is left soon."""
POLL_SLACK_S = 3.0
"""How much longer than that an answer may take before the next server is tried."""
POLL_ITEMS_MAX = 200

log = logging.getLogger("taskquorum.agent")


class HeldAttempts(NamedTuple):
    """What the agent lists to a server, so that it sends only what is missing."""

    running: list[Key]
    ended: list[Key]
    """No server has answered for their results."""
    prefetched: list[Key]
    """Assigned before there was a free slot, and not started."""


class EventHandler(Protocol):
    """Gets what a channel receives."""

    def on_assignment(self, assignment: Mapping[str, Any]) -> bool:
        """False for a duplicate."""

    def on_command(self, command: Mapping[str, Any]) -> None: ...

    def on_calls(self, calls: Sequence[Mapping[str, Any]]) -> None: ...

    def on_unregistered(self, problem: ProblemError) -> None:
        """The registration has ended, or (401, 403) no server accepts this agent."""

    def held_attempts(self) -> HeldAttempts: ...


def _items(keys: Sequence[Key]) -> list[dict[str, Any]]:
    return [{"task_id": task_id, "epoch": epoch} for task_id, epoch in keys]


def ends_registration(problem: ProblemError) -> bool:
    """Whether the answer ends the registration, or the agent."""
    return problem.status in (401, 403) or problem.code in ("stale_agent", "unknown_agent")


class StreamFailure(Enum):
    """Why an agent gives streams up."""

    UNREGISTERED = "the registration has ended"
    BUFFERED = "a proxy buffers streams"
    UNSUPPORTED = "a server of an older release has none"


class StreamChannel:
    """Assignments by a stream, reports by requests of their own."""

    def __init__(self, link: Link, agent_id: str, agent_epoch: int, handler: EventHandler) -> None:
        self._link = link
        self._path = f"/agents/{segment(agent_id)}"
        self._agent_epoch = agent_epoch
        self._handler = handler
        self._seq = 0
        self._reopen = asyncio.Event()
        self._is_unsupported = False
        """A report met a server that has no such route."""

    def reopen(self) -> None:
        """Opens a new stream, which lists what the agent holds: it has given up attempts that the server still counts as its
        own."""
        self._reopen.set()

    async def listen(self) -> StreamFailure:
        """Receives until streams cannot be used any more."""
        failures = empty = 0
        while empty < EMPTY_STREAMS_MAX:
            server, received = self._link.server, False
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
                log.info("%s refused the event stream: %s", server, problem)
            except (aiohttp.ClientError, ServerUnreachableError, OSError, TimeoutError) as error:
                log.warning("%s does not answer (%s): trying the next server", server, error or type(error).__name__)
            finally:
                for task in (reading, reopening):
                    task.cancel()
                await asyncio.gather(reading, reopening, return_exceptions=True)
            failures = 0 if received else failures + 1
            self._link.next_server(server)
            if failures >= len(self._link.servers):
                await asyncio.sleep(backoff_s(failures))
        return StreamFailure.BUFFERED

    async def _read(self, server: str) -> bool:
        """One stream until it ends; whether anything came."""
        self._seq += 1
        attempts = self._handler.held_attempts()
        held = _items([*attempts.running, *attempts.ended, *attempts.prefetched])
        body = {"agent_epoch": self._agent_epoch, "seq": self._seq, "held": held}
        headers = {"Content-Type": "application/json", "Accept-Encoding": "identity"}
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=IDLE_S)
        request = self._link.session().post(
            URL(url_of(server, f"{self._path}/stream"), encoded=True),
            data=orjson.dumps(body),
            headers=headers,
            timeout=timeout,
            read_bufsize=STREAM_BYTES,
            allow_redirects=False,
        )
        received = False
        try:
            async with asyncio.timeout(FIRST_LINE_S) as first_line, request as response:
                if response.status >= 400:
                    raise parse_problem(response.status, await response.read(), response.headers.get("Retry-After"))
                async for line in _lines(response.content):
                    if not received:
                        received = True
                        first_line.reschedule(None)
                    if not self._take(line):
                        return True
        except aiohttp.ConnectionTimeoutError:
            raise
        except TimeoutError:
            log.info("%s sent nothing on the event stream: trying the next server", server)
        except (aiohttp.ClientError, OSError) as error:
            if not received:
                raise
            log.info("the event stream from %s ended (%s): reconnecting", server, error or type(error).__name__)
        return received

    def _take(self, line: bytes) -> bool:
        """False at the stream's end."""
        try:
            item = decode(line)
        except ValueError as error:
            item = _salvaged(line, error)
        if "assign" in item:
            self._handler.on_assignment(_marked(item["assign"], line))
        elif "command" in item:
            self._handler.on_command(item["command"])
        elif "call" in item:
            self._handler.on_calls([item["call"]])
        elif "end" in item:
            if item["end"] == "stale_agent":
                raise StaleAgentError("the agent has registered again")
            if item["end"] == "unknown_agent":
                raise NotFoundError("there is no such agent", code="unknown_agent")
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
            answer = await self._link.once("POST", f"{self._path}/report", body=orjson.dumps(body), timeout_s=REPORT_S)
        except Exception as error:
            self._link.next_server(server)
            if isinstance(error, ProblemError) and error.status in (404, 405) and not ends_registration(error):
                self._is_unsupported = True
                self._reopen.set()
                raise ServerUnreachableError(f"{server} is of an older release") from error
            raise
        return Answers(answer.body.get("begun"), answer.body.get("progress"), answer.body.get("results"))


def _marked(assignment: dict[str, Any], raw: bytes) -> dict[str, Any]:
    """So that only values which may refer to blobs are searched for those."""
    if MEMBER_BYTES in raw:
        assignment["has_blobs"] = True
    return assignment


def _salvaged(line: bytes, error: ValueError) -> dict[str, Any]:
    """Of a line that cannot be read: the assignment that it names, which then fails with that reason; else nothing."""
    found = {name: re.search(rb'"%s": ?"?([^",}]+)' % name.encode(), line) for name in ("task_id", "epoch", "task_type")}
    log.error("a server sent invalid JSON (%s): %.200r", error, line)
    if not line.startswith(b'{"assign"') or not all(found.values()):
        return {}
    named = {name: match[1].decode(errors="replace") for name, match in found.items() if match}
    return {"assign": {**named, "epoch": int(named["epoch"]), "unreadable": str(error)}}


async def _lines(content: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """NDJSON, line by line; one may be several MiB long."""
    rest: list[bytes] = []
    async for chunk in content.iter_any():
        first, *more = chunk.split(b"\n")
        rest.append(first)
        for line in more:
            whole = b"".join(rest)
            rest = [line]
            if whole:
                yield whole


class PollChannel:
    """Everything by polls: a long one that waits for work, short ones that carry reports."""

    def __init__(
        self, link: Link, agent_id: str, agent_epoch: int, handler: EventHandler, on_starts_reported: Callable[[list[Key]], None]
    ) -> None:
        """`on_starts_reported`: a server knows that these attempts have started."""
        self._link = link
        self._agent_id = agent_id
        self._path = f"/agents/{segment(agent_id)}/poll"
        self._agent_epoch = agent_epoch
        self._handler = handler
        self._on_starts_reported = on_starts_reported
        self._seq = 0
        self._duplicates = 0

    def reopen(self) -> None:
        """Each poll lists what is held anyway."""

    async def listen(self) -> None:
        """Until the registration ends."""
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
                log.info("%s refused a poll: %s", server, problem)
                failures += 1
            except (aiohttp.ClientError, ServerUnreachableError, OSError, TimeoutError) as error:
                log.warning("%s does not answer (%s): trying the next server", server, error or type(error).__name__)
                failures += 1
            if failures:
                await asyncio.sleep(backoff_s(failures))
            elif self._duplicates > 1:
                # The first ones were on their way already. More would come as fast as the agent polls.
                await asyncio.sleep(backoff_s(self._duplicates))

    async def report(self, batch: Batch) -> Answers:
        """Reports with a checkpoint take a request each: a poll's answer does not confirm that they are saved."""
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

    async def _save(self, entry: Entry, report: Report) -> dict[str, Any] | None:
        """Returns the problem of a report that was refused."""
        fields = _without_sequence(report.to_wire(entry.key))
        del fields["task_id"]
        body = orjson.dumps({**fields, "agent_id": self._agent_id})
        try:
            await self._link.call("POST", f"/tasks/{entry.key[0]}/progress", body=body, safe=True, timeout_s=REPORT_S)
        except ProblemError as problem:
            return {"status": problem.status, "code": problem.code, "detail": problem.detail}
        report.is_saved = True  # Should the poll fail that carries the rest, this must not be sent twice.
        return None

    async def _poll(self, wait_ms: int, batch: Batch) -> Answers:
        self._seq += 1
        attempts = self._handler.held_attempts()
        held = attempts.running
        if batch.results:
            # What began when one of these ended may have ended too: its result follows.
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
            answer = await self._link.once("POST", self._path, body=orjson.dumps(body), timeout_s=timeout_s, raw=True)
        except Exception:
            self._link.next_server(server)
            raise
        self._on_starts_reported(held)
        taken = decode(answer.body)
        for assignment in taken.get("assignments") or ():
            _marked(assignment, answer.body)
        return self._take(taken)

    def _take(self, answer: Mapping[str, Any]) -> Answers:
        commands, assignments = answer.get("commands") or (), answer.get("assignments") or ()
        for command in commands:
            self._handler.on_command(command)
        self._handler.on_calls(answer.get("calls") or ())
        taken = sum([self._handler.on_assignment(assignment) for assignment in assignments])
        # A server repeats that a budget is exhausted.
        warned = any(command.get("kind") == "budget" for command in commands)
        self._duplicates = self._duplicates + 1 if (assignments or warned) and not taken else 0
        return Answers(results=answer.get("results"))


def _without_sequence(report: dict[str, Any]) -> dict[str, Any]:
    """Servers without streams refuse fields that they do not know."""
    del report["sequence"]
    return report
