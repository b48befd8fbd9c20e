"""The mirror's input from a cluster: two streams, lists, steps and the nodes, from any server that answers.

Streams are pulled: while the database writes, they fill a buffer of fixed size, and then the server pauses. So a batch is what
arrived while the previous one was written.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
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

LOG = logging.getLogger("taskquorum.mirror")

PAGE_ITEMS: Final = 500
"""Tasks of one page. A server scans up to 20,000 tasks for a page of any size, so small ones cost it more."""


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
    """A node's view of its cluster; without an id before it belongs to one."""

    cluster_id: str | None
    nodes: list[NodeRow]


_page: Final = msgspec.json.Decoder(TaskPage).decode
_entry: Final = msgspec.json.Decoder(LogRow).decode
_changes: Final = msgspec.json.Decoder(TaskChanges).decode
_steps: Final = msgspec.json.Decoder(StepPage).decode
_view: Final = msgspec.json.Decoder(ClusterView).decode


class Source:
    """A cluster behind a list of servers. Every call retries on all of them: only what every server refuses is raised."""

    def __init__(self, link: Link) -> None:
        self._link = link

    async def entries(self, start: int) -> AsyncGenerator[list[LogRow], None]:
        """The committed log from `start` on: never an empty batch. Raises GoneError when no server has it: each cuts its own."""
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
                # Others that follow the same cluster move from server to server too: twice around meets all.
                if len(failures) >= 2 * len(self._link.servers):
                    raise min(failures, key=lambda one: int(one.extra["oldest"])) from error
                self._link.next_server(self._link.server)

    async def changes(self, start: int) -> AsyncGenerator[tuple[list[TaskRow], list[ForgottenTask], int], None]:
        """Tasks as they are after the changes from revision `start` on, and the revision up to which these are complete.

        Raises GoneError.
        """
        async with aclosing(self._follow("/tasks/changes", {}, "from_revision", start)) as pieces:
            async for messages in pieces:
                decoded = [_changes(message.data) for message in messages]
                items = [row for message in decoded for row in message.items]
                yield items, [task for message in decoded for task in message.forgotten], decoded[-1].revision

    async def page(self, tenant: str, cursor: str | None) -> TaskPage:
        """A page of a tenant's tasks, newest first, at least as new as all that was read before."""
        params = {"tenant": tenant, "limit": str(PAGE_ITEMS)} | ({} if cursor is None else {"cursor": cursor})
        return _page(await self._get("/tasks/distributed", params))

    async def steps(self, task_id: str, after: int) -> StepPage | None:
        """A page of a task's steps with numbers above `after`, at least as new as all that was read before; None for a task that
        the cluster does not have."""
        try:
            return _steps(await self._get(f"/tasks/{task_id}/steps", {"after": str(after)}))
        except NotFoundError:
            return None

    async def tenants(self) -> list[str]:
        """Tenants that an operator has written a document for."""
        found: list[str] = []
        cursor: dict[str, str] = {}
        while True:
            answer = msgspec.json.decode(await self._get("/tenants", {"limit": "1000", **cursor}))
            found += [str(item["id"]) for item in answer["items"]]
            if answer["next_cursor"] is None:
                return found
            cursor = {"cursor": answer["next_cursor"]}

    async def view(self) -> ClusterView:
        """The cluster as one of its nodes sees it."""
        return _view(await self._get("/cluster/status", {}))

    async def _get(self, path: str, params: dict[str, str]) -> bytes:
        while True:
            try:
                answer = await self._link.call("GET", path, params=params, raw=True)
            except ServerUnreachableError as error:
                LOG.warning("%s; retrying", error)
            else:
                body: bytes = answer.body
                return body

    async def _follow(self, path: str, params: dict[str, str], place: str, start: int) -> AsyncGenerator[list[SseMessage], None]:
        """A stream that survives the failure of any server: it resumes after the last id, on the next one."""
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
                    "stream %s: no server available, the last was %s (%s); retrying",
                    path,
                    server,
                    failure or type(failure).__name__,
                )
            self._link.next_server(server)
            await asyncio.sleep(backoff_s(attempt))
