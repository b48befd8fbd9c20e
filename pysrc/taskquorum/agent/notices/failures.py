"""Finds a tenant's failures for one handler, and keeps its position in a key.

Invariant: every failure up to the stored revision has been announced.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

from taskquorum.agent.notices.announcer import REPLY_FAILED, Announcer, Json
from taskquorum.client.async_client import AsyncClient
from taskquorum.common.json_values import decode
from taskquorum.errors import GoneError, NotFoundError, ProblemError

PARALLEL_MAX: Final = 16
_STATUSES: Final = ("failed", "parked")
_SELECTION: Final = {"status": ",".join(_STATUSES), "or_warning": REPLY_FAILED}


class Failures:
    def __init__(self, client: AsyncClient, key: str, announcer: Announcer) -> None:
        self._client = client
        self._key = key
        self._announcer = announcer
        self._revision = 0
        self._stored = 0

    async def load(self) -> None:
        """Reads the position. A handler that has none starts now."""
        try:
            position = await self._client.kv_get(self._key)
        except NotFoundError:
            try:
                await self._client.kv_put(self._key, await self._newest_revision(), if_absent=True)
            except ProblemError as error:
                if error.status not in (409, 412):
                    raise
            position = await self._client.kv_get(self._key)
        self._revision = self._stored = int(position.value)

    async def save(self) -> None:
        revision = self._revision
        if revision != self._stored:
            await self._client.kv_put(self._key, revision)
            self._stored = revision

    async def follow(self) -> None:
        """Announces failures until the connection ends."""
        link = self._client.link
        server = link.server
        try:
            await self._watch()
        except GoneError:
            await self._search()
        finally:
            link.next_server(server)

    async def _watch(self) -> None:
        params = {"kinds": "task", "from_revision": str(self._revision + 1), **self._client._tenant_params(None), **_SELECTION}
        types = (*_STATUSES, "completed")
        async with contextlib.aclosing(self._client.link.stream("/watch", params)) as stream:
            async for messages in stream:
                bodies = [decode(message.data) for message in messages]
                await self._announce([event["object"] for body in bodies for event in body["events"] if event["type"] in types])
                self._revision = bodies[-1]["revision"]

    async def _search(self) -> None:
        """Finds the failures whose events have expired."""
        newest = await self._newest_revision()
        await self._search_for(status=_STATUSES)
        await self._search_for(status="completed", warning=REPLY_FAILED)
        self._revision = newest

    async def _search_for(self, **filters: str | Sequence[str]) -> None:
        async for page in self._client._pages("/tasks/distributed", filters, {}):
            await self._announce([task for task in page["items"] if task["revision"] > self._revision])

    async def _announce(self, tasks: Sequence[Json]) -> None:
        for first in range(0, len(tasks), PARALLEL_MAX):
            await asyncio.gather(*map(self._announcer.failure, tasks[first : first + PARALLEL_MAX]))

    async def _newest_revision(self) -> int:
        return (await self._client.list(limit=1)).revision
