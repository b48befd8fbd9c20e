"""Confirms to the cluster that revoked attempts have stopped, which releases their slots, claims and concurrency keys.

A failed confirmation is not retried here. Every heartbeat response lists the attempts that are still unconfirmed.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import Container

from taskquorum.client.transport import Link
from taskquorum.common.lease import Key
from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.common.urls import segment
from taskquorum.errors import TaskquorumError

TIMEOUT_S = 1.0


class StopConfirmations:
    """Sends one agent's confirmations in batches, with one request in flight at a time."""

    def __init__(self, link: Link, agent_id: str, working: Container[Key]) -> None:
        """`working` is a live view of the attempts whose functions are running. They are never confirmed."""
        self._link = link
        self._path = f"/agents/{segment(agent_id)}/stopped"
        self._working = working
        self._unsent: set[Key] = set()
        self._sending: asyncio.Task[None] | None = None

    def add(self, key: Key) -> None:
        self._unsent.add(key)
        if self._sending is None or self._sending.done():
            # With the caller's context variables, the request would count as part of a task function.
            self._sending = asyncio.Task(self._send(), context=contextvars.Context())

    async def close(self) -> None:
        if self._sending is not None:
            self._sending.cancel()
            await asyncio.wait({self._sending})

    async def _send(self) -> None:
        while self._unsent:
            keys = [self._unsent.pop() for _ in range(min(len(self._unsent), BATCH_ITEMS_MAX))]
            if attempts := [{"task_id": key[0], "epoch": key[1]} for key in keys if key not in self._working]:
                with contextlib.suppress(TaskquorumError):
                    await self._link.call("POST", self._path, json={"attempts": attempts}, safe=True, timeout_s=TIMEOUT_S)
