"""Reads the mirror's input (the log, task changes, task lists, steps and nodes) from any available server.

The streams have backpressure. While the database is being written, they fill a fixed-size buffer and then the server pauses. Each
batch therefore holds the data that arrived while the previous batch was written.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from datetime import datetime
from typing import Final

import aiohttp
import msgspec
from msgspec import Raw, Struct

from taskquorum.client.transport import Link, backoff_s, may_repeat
from taskquorum.common.sse import SseMessage
from taskquorum.errors import GoneError, NotFoundError, ProblemError, ServerUnreachableError
from taskquorum_server.features.tasks.rows import (
    ForgottenTask,
    LogRow,
    TaskChanges,
    TaskRow,
)
from taskquorum_server.mirror.steps import StepPage
from taskquorum_server.mirror.storable import without_half_pairs

LOG = logging.getLogger("taskquorum.mirror")

PAGE_ITEMS: Final = 500
"""Number of tasks per page. A server scans up to 20,000 tasks for a page of any size, so small pages are more expensive."""


class TaskPage(Struct):
    """A page of the list of tasks."""

    items: list[TaskRow]
    next_cursor: str | None
    revision: int


class NodeRow(Struct):
    """The mirrored columns of a node."""

    node_id: Raw
    node_role: Raw
    last_heartbeat: Raw
    status: Raw
    load_factor: Raw
    capabilities: Raw


class ClusterView(Struct):
    """A node's view of its cluster. `cluster_id` is None until the node has joined one."""

    cluster_id: str | None
    nodes: list[NodeRow]
    leader: str | None = None
    lagging: str | None = None
    node_role: str = ""
    revision: int = 0
    commit_index: int = 0
    observed_at: datetime | None = None

    @property
    def is_current(self) -> bool:
        return self.leader is not None and self.lagging is None


def _decoder[T](kind: type[T]) -> Callable[[bytes | str], T]:
    """Returns a JSON decoder that replaces unpaired surrogates, which msgspec rejects but earlier releases may have stored."""
    decoder = msgspec.json.Decoder(kind)

    def decode(text: bytes | str) -> T:
        try:
            return decoder.decode(text)
        except msgspec.DecodeError, UnicodeError:
            return decoder.decode(without_half_pairs(text if isinstance(text, str) else text.decode(errors="replace")))

    return decode


_page: Final = _decoder(TaskPage)
_entry: Final = _decoder(LogRow)
_changes: Final = _decoder(TaskChanges)
_steps: Final = _decoder(StepPage)
_view: Final = _decoder(ClusterView)


class Source:
    """Reads from a cluster through a list of servers. Requests are retried on all servers, and only permanent
    errors are raised.
    """

    def __init__(self, link: Link) -> None:
        self._link = link

    async def entries(self, start: int) -> AsyncGenerator[list[LogRow]]:
        """Yields non-empty batches of committed log entries from index `start`.

        Each server compacts its log independently, so GoneError is only raised when none of them has the entries.
        """
        failures: list[GoneError] = []
        while True:
            try:
                async with aclosing(self._follow("/cluster/raft-log", {"follow": "true"}, "from", start)) as pieces:
                    async for messages in pieces:
                        failures.clear()
                        start = int(messages[-1].id or 0) + 1
                        yield [_entry(message.data) for message in messages]
            except GoneError as error:
                failures.append(error)
                # Other streams share this connection and may switch it to another server too, which can skip a server. Allow
                # twice as many failures as there are servers before giving up.
                if len(failures) >= 2 * len(self._link.servers):
                    raise min(failures, key=lambda one: int(one.extra["oldest"])) from error
                self._link.next_server(self._link.server)

    async def changes(self, start: int) -> AsyncGenerator[tuple[list[TaskRow], list[ForgottenTask], int]]:
        """Yields batches of changes from revision `start`, as (changed tasks, deleted tasks, revision reached).
        Raises GoneError.
        """
        async with aclosing(self._follow("/tasks/changes", {}, "from_revision", start)) as pieces:
            async for messages in pieces:
                decoded = [_changes(message.data) for message in messages]
                items = [row for message in decoded for row in message.items]
                yield items, [task for message in decoded for task in message.forgotten], decoded[-1].revision

    async def page(self, tenant: str, cursor: str | None) -> TaskPage:
        """Returns a page of a tenant's tasks, newest first. The data is at least as recent as every earlier read."""
        params = {"tenant": tenant, "limit": str(PAGE_ITEMS)} | ({} if cursor is None else {"cursor": cursor})
        return _page(await self._get("/tasks/distributed", params))

    async def steps(self, task_id: str, after: int) -> StepPage | None:
        """Returns a page of a task's steps with numbers above `after`, or None if the cluster does not have the task.

        The data is at least as recent as every earlier read.
        """
        try:
            return _steps(await self._get(f"/tasks/{task_id}/steps", {"after": str(after)}))
        except NotFoundError:
            return None

    async def tenants(self) -> list[str]:
        """Returns the tenants that have tasks."""
        found: list[str] = []
        cursor: dict[str, str] = {}
        while True:
            answer = msgspec.json.decode(await self._get("/tasks/tenants", cursor))
            found += answer["items"]
            if answer["next_cursor"] is None:
                return found
            cursor = {"cursor": answer["next_cursor"]}

    async def view(self) -> ClusterView:
        """Returns the cluster status from the first node that has current data. If none has, returns the last node's status."""
        for _ in self._link.servers:
            view = _view(await self._get("/cluster/status", {}))
            if view.is_current:
                break
            self._link.next_server(self._link.server)
        return view

    async def _get(self, path: str, params: dict[str, str]) -> bytes:
        while True:
            try:
                answer = await self._link.call("GET", path, params=params, raw=True)
            except ServerUnreachableError as error:
                LOG.warning("%s; retrying", error)
            else:
                body: bytes = answer.body
                return body

    async def _follow(self, path: str, params: dict[str, str], place: str, start: int) -> AsyncGenerator[list[SseMessage]]:
        """Follows an event stream. If a server fails, the stream resumes after the last event id on the next server."""
        attempt = 0
        while True:
            server = self._link.server
            failure: BaseException | str = "the stream ended"
            try:
                async with aclosing(self._link.stream(path, {**params, place: str(start)})) as pieces:
                    async for messages in pieces:
                        attempt = 0
                        start = int(messages[-1].id or 0) + 1
                        yield messages
            except ProblemError as error:
                if not may_repeat(error, safe=True):
                    raise
                failure = error
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                failure = error
            attempt += 1
            if attempt % len(self._link.servers) == 0:
                LOG.warning(
                    "stream %s: no server is available (last tried %s: %s); retrying",
                    path,
                    server,
                    failure or type(failure).__name__,
                )
            self._link.next_server(server)
            await asyncio.sleep(backoff_s(attempt))
