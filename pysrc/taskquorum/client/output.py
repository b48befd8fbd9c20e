"""Reads a task's output as one stream, and reconnects when a connection breaks (docs/guides/streaming.md)."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

import aiohttp
import orjson

from taskquorum.client.outages import Patience
from taskquorum.client.transport import Link
from taskquorum.common.sse import SseMessage
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError


@dataclass(frozen=True, slots=True)
class OutputChunk:
    """A piece of a task's output, or a gap where output is missing. Chunks do not correspond to the calls of `ctx.emit`."""

    attempt: int
    """The number of the attempt that emitted the text, starting at 1."""
    text: str
    """The emitted text. It is empty for a gap."""
    dropped: int | None = 0
    """The number of bytes missing in a gap. None means an unknown amount, which may be zero or may include later attempts."""
    step: str = ""
    """The step whose function emitted the text. It is empty for text outside steps and for gaps."""
    run: int = 0
    """Identifies the execution of the step that emitted the text. It changes when the step is retried within one attempt."""
    begins: bool = False
    """True for the first chunk of each execution of a step. Discard all earlier text of that step, even from earlier attempts."""

    @property
    def is_gap(self) -> bool:
        """Whether this chunk marks missing output instead of carrying text."""
        return self.dropped != 0


def _chunk(body: Mapping[str, Any], runs: dict[str, tuple[int, int]]) -> OutputChunk:
    """Builds an output chunk from a stream message.

    `runs` holds the latest attempt and execution of each step. It shows when a step has started over, even if the first text of
    the new execution was dropped.
    """
    attempt = body["attempt"]
    step = body.get("step", "")
    run = body.get("run", 0)
    begins = bool(step) and runs.get(step) != (attempt, run)
    if begins:
        runs[step] = (attempt, run)
    return OutputChunk(attempt, body["text"], body["dropped"], step, run, begins)


async def follow_output(link: Link, task_id: str) -> AsyncGenerator[OutputChunk]:
    """Yields a task's output until the task has finished or is parked, or until the link is closed."""
    runs: dict[str, tuple[int, int]] = {}
    async with aclosing(resumed_stream(link, task_id, "output")) as messages:
        async for message in messages:
            body = orjson.loads(message.data)
            if "status" in body:
                return
            yield _chunk(body, runs)


async def resumed_stream(
    link: Link, task_id: str, name: str, after: str | None = None, **options: str
) -> AsyncGenerator[SseMessage]:
    """Yields the messages with data from one of a task's streams, through outages, until the link is closed."""
    path = f"/tasks/{segment(task_id)}/{name}"
    params = options | ({"after": after} if after else {})
    headers: dict[str, str] = {}
    link.session()  # Raises at once for an invalid CA file, because trying another server would not help.
    patience = Patience(link, needs_contact=True)
    while not patience.is_closed:
        server = link.server
        try:
            async with aclosing(link.stream(path, params, headers)) as stream:
                async for messages in stream:
                    patience.note_success()
                    for message in messages:
                        headers = {"Last-Event-ID": str(message.id)}
                        if message.data:
                            yield message
            failure: Exception = ServerUnreachableError(
                f"{server} closed the output stream of task {task_id} early. Request the output again"
            )
        except (ProblemError, aiohttp.ClientError, OSError) as error:
            failure = error
        if not patience.is_closed:
            link.next_server(server)
            await patience.pause_after(failure)
