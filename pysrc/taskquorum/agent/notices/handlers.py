"""Runs the loops that start an agent's handlers. A lock keeps other agents with the same handler idle, only to save work."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from taskquorum.agent.config import AgentConfig
from taskquorum.agent.notices.announcer import HANDLER_LABEL, Announcer
from taskquorum.agent.notices.failures import Failures
from taskquorum.agent.notices.subscription import Subscription
from taskquorum.client.async_client import AsyncClient
from taskquorum.client.cluster_pin import ClusterPin
from taskquorum.common.protocol import DEFAULT_TENANT, TENANT_LABEL
from taskquorum.errors import ForbiddenError, InvalidError, TaskquorumError

INBOX_S = 5.0
SAVE_S = 10.0
LOCK_S = 15.0
"""Another agent takes over this long after the active one has died."""
RETRY_S = 1.0
CLOSE_S: Final = 2.0
WARNINGS_APART_S: Final = 60.0

log = logging.getLogger("taskquorum.agent")


class Handlers:
    """All handlers of one agent."""

    def __init__(self, config: AgentConfig, subscriptions: Mapping[str, Subscription], pin: ClusterPin) -> None:
        self._client = AsyncClient(config.servers, token=config.token, ca=config.ca, tenant=config.labels.get(TENANT_LABEL))
        self._client.link.pin = pin
        self._handlers = [_Handler(self._client, name, one) for name, one in subscriptions.items()]
        self._running: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Waits through outages until no later failure can be missed. Raises ForbiddenError if the token lacks a scope."""
        while not self._running:
            try:
                await self._check_access()
                for handler in self._handlers:
                    await handler.load()
            except TaskquorumError as error:
                if not self._client.link.is_outage(error):
                    raise
                await asyncio.sleep(RETRY_S)
            else:
                self._running = [asyncio.create_task(handler.run()) for handler in self._handlers]

    async def close(self) -> None:
        for task in self._running:
            task.cancel()
        if self._running:
            await asyncio.wait(self._running, timeout=2 * CLOSE_S)
        await self._client.close()

    async def _check_access(self) -> None:
        client = self._client
        await _require("read", client.list(limit=1))
        with contextlib.suppress(InvalidError):  # A node checks the scope before it rejects the empty task.
            await _require("submit", client.link.call("POST", "/tasks/distributed", json={}, safe=True))
        if client.tenant is None:
            # A token for another tenant may not name this one, and sees only its own anyway.
            with contextlib.suppress(ForbiddenError):
                await client.inbox(tenant=DEFAULT_TENANT, limit=1)
                client.tenant = DEFAULT_TENANT


async def _require(scope: str, request: Awaitable[object]) -> None:
    try:
        await request
    except ForbiddenError as error:
        if error.code != "missing_scope":
            raise
        reason = f"the agent has a handler, and its token lacks the scope `{scope}`"
        raise ForbiddenError(f"{reason}. Give it a token with `work`, `read` and `submit`", code=error.code) from error


class _Handler:
    def __init__(self, client: AsyncClient, task_type: str, subscription: Subscription) -> None:
        self._client = client
        self._task_type = task_type
        self._kinds = subscription.kinds
        self._name = f"{HANDLER_LABEL}.{task_type}"
        self._announcer = Announcer(client, task_type, subscription)
        self._failures = Failures(client, self._name, self._announcer)
        self._announced: set[tuple[str, int, str]] = set()
        """The entries of the inbox that need no further request."""
        self._quiet_until = 0.0

    async def load(self) -> None:
        if "failed" in self._kinds:
            await self._failures.load()

    async def run(self) -> None:
        await self._repeat(self._lead, RETRY_S)

    async def _lead(self) -> None:
        async with self._client.lock(self._name, ttl=LOCK_S):
            await self.load()
            try:
                async with asyncio.TaskGroup() as group:
                    if "failed" in self._kinds:
                        group.create_task(self._repeat(self._failures.follow, RETRY_S))
                        group.create_task(self._repeat(self._failures.save, SAVE_S))
                    if self._kinds != {"failed"}:
                        group.create_task(self._repeat(self._read_inbox, INBOX_S))
            finally:
                with contextlib.suppress(TaskquorumError, TimeoutError):
                    async with asyncio.timeout(CLOSE_S):
                        await self._failures.save()

    async def _repeat(self, work: Callable[[], Awaitable[None]], pause_s: float) -> None:
        while True:
            try:
                await work()
            except Exception as error:  # noqa: BLE001 — the events are kept, so the next try announces them.
                if time.monotonic() >= self._quiet_until:
                    self._quiet_until = time.monotonic() + WARNINGS_APART_S
                    log.warning("the events of the handler %r are delayed, and it keeps trying: %s", self._task_type, error)
            await asyncio.sleep(pause_s)

    async def _read_inbox(self) -> None:
        still_open = set()
        cursor = None
        while True:
            page = await self._client.inbox(limit=1_000, cursor=cursor)
            entries: list[tuple[str, Mapping[str, Any], Callable[[Mapping[str, Any]], Awaitable[None]]]] = []
            if "question" in self._kinds:
                entries += [(item["task_id"], item, self._announcer.question) for item in page["questions"]]
            if "budget" in self._kinds:
                entries += [(item["id"], item, self._announcer.budget_request) for item in page["budget_requests"]]
            for asker, item, announce in entries:
                identity = (asker, item["question"]["id"], item["question"]["asked_at"])
                if identity not in self._announced:
                    await announce(item)
                    self._announced.add(identity)
                still_open.add(identity)
            if (cursor := page["next_cursor"]) is None:
                break
        self._announced = still_open
