"""A task's output as a client reads it: one stream over any number of connections (docs/output.md)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass

import aiohttp
import orjson

from taskquorum.client.transport import Link, backoff_s, may_repeat
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError


@dataclass(frozen=True, slots=True)
class OutputChunk:
    """Text that an attempt emitted, or a gap in it. Chunks are not cut where the calls of `ctx.emit` were."""

    attempt: int
    text: str
    """Empty for a gap."""
    dropped: int | None = 0
    """Of a gap: the bytes that are missing here. None when that is not known: perhaps none, perhaps of later attempts too."""

    @property
    def is_gap(self) -> bool:
        return self.dropped != 0


async def follow_output(link: Link, task_id: str) -> AsyncGenerator[OutputChunk, None]:
    """Until the task has settled, or the link is closed."""
    path = f"/tasks/{segment(task_id)}/output"
    headers: dict[str, str] = {}
    link.session()  # What is wrong with the credentials is no matter of another server.
    failures, deadline, closings = 0, time.monotonic() + link.timeout_s, link.closings
    while True:
        server, taken = link.server, False
        try:
            async with aclosing(link.stream(path, {}, headers)) as stream:
                async for messages in stream:
                    taken = True
                    for message in messages:
                        headers = {"Last-Event-ID": str(message.id)}
                        body = orjson.loads(message.data or "{}")
                        if "status" in body:
                            return
                        if "attempt" in body:
                            yield OutputChunk(body["attempt"], body["text"], body["dropped"])
            failure: Exception = ServerUnreachableError(f"{server} ended the stream")
        except ProblemError as error:
            if not may_repeat(error, True):
                raise
            failure = error
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            failure = error
        if link.closings != closings:
            return
        link.next_server(server)
        if taken:
            failures, deadline = 0, time.monotonic() + link.timeout_s
        if time.monotonic() >= deadline:
            raise ServerUnreachableError(f"output of task {task_id}: no server sends it ({failure})") from failure
        failures += 1
        await asyncio.sleep(backoff_s(failures))
