"""Sends the step records of all of an agent's tasks together.

A record that is not accepted here is sent again by itself, with the usual retries and errors. Its `sequence` makes that safe.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import Any, Final, NamedTuple

from taskquorum.client.direct_posts import DirectPosts
from taskquorum.client.transport import Link
from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.common.urls import segment

IN_FLIGHT_MAX: Final = 2
"""Records wait for a batch only while this many requests are in flight."""
BATCH_BYTES: Final = 128 << 10
"""No more records are added to a batch of this size, and a larger record does not pass through here."""
REST_S: Final = 2.0
"""Seconds without batches after a request has failed, as it does on an older node or behind some proxies."""


class _Queued(NamedTuple):
    task_id: str
    body: bytes
    response: asyncio.Future[Any]


class StepSender:
    """Runs on the agent's event loop."""

    def __init__(self, link: Link, agent_id: str) -> None:
        self._posts, self._loop = DirectPosts(link), asyncio.get_running_loop()
        self._path = f"/agents/{segment(agent_id)}/steps"
        self._queue: deque[_Queued] = deque()
        self._in_flight, self._resting_until = 0, 0.0

    def record(self, task_id: str, body: bytes) -> asyncio.Future[Any]:
        """Queues a body of `POST /tasks/{id}/steps`. The future gets its response, or None if the caller must send it."""
        response = self._loop.create_future()
        if len(body) > BATCH_BYTES or self._loop.time() < self._resting_until or not self._posts.is_possible:
            response.set_result(None)
            return response
        if not self._queue:
            self._loop.call_soon(self._send)
        self._queue.append(_Queued(task_id, body, response))
        return response

    def close(self) -> None:
        self._resting_until = float("inf")
        self._posts.close()

    def _send(self) -> None:
        while self._queue and self._in_flight < IN_FLIGHT_MAX:
            batch, size = list[_Queued](), 0
            while self._queue and size < BATCH_BYTES and len(batch) < BATCH_ITEMS_MAX:
                batch.append(self._queue.popleft())
                size += len(batch[-1].body)
            if len(batch) == 1:
                path, body = f"/tasks/{batch[0].task_id}/steps", batch[0].body
            else:
                items = [b'{"task_id":"%b",%b' % (one.task_id.encode(), one.body[1:]) for one in batch]
                path, body = self._path, b'{"items":[%b]}' % b",".join(items)
            self._in_flight += 1
            self._posts.post(path, body, partial(self._on_response, batch))

    def _on_response(self, batch: list[_Queued], response: Any) -> None:
        self._in_flight -= 1
        items = None if not isinstance(response, dict) else [response] if len(batch) == 1 else response.get("items")
        if not isinstance(items, list) or len(items) != len(batch):
            self._resting_until = max(self._resting_until, self._loop.time() + REST_S)
            batch += self._queue
            self._queue.clear()
            items = [None] * len(batch)
        for one, item in zip(batch, items, strict=True):
            if not one.response.done():
                one.response.set_result(item)
        self._send()
