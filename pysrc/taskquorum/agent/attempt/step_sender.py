"""Sends the step records of all of an agent's tasks in shared requests.

If a task's records are not accepted, its journal resends them in a request of its own, with the usual retries and errors.
Resending is safe, because the cluster recognizes a duplicate by its `sequence` number.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from contextvars import Context
from functools import partial
from typing import Any, Final

from taskquorum.agent.replay.host import RecordSource
from taskquorum.agent.runtime.overlap import Overlap
from taskquorum.client.direct_posts import DirectPosts
from taskquorum.client.transport import Link
from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.common.urls import segment

BATCH_BYTES: Final = 128 << 10
"""No more records are added to a batch of this size, and a larger record does not pass through here."""
REST_S: Final = 2.0
"""Seconds without batches after a request has failed, as it does behind some proxies."""


class StepSender:
    """Runs on the agent's event loop."""

    def __init__(self, link: Link, agent_id: str) -> None:
        self._posts = DirectPosts(link)
        self._loop = asyncio.get_running_loop()
        self._context = Context()
        self._path = f"/agents/{segment(agent_id)}/steps"
        self._queue: deque[RecordSource] = deque()
        self._in_flight = 0
        self._overlap = Overlap()
        self._began_at = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._resting_until = 0.0

    def add(self, source: RecordSource) -> None:
        """Queues a journal that has records to send.

        The records are collected when the next request is built, which is no earlier than the event loop's next iteration.
        """
        if not self._queue:
            self._loop.call_soon(self._send, context=self._context)
        self._queue.append(source)

    def close(self) -> None:
        self._resting_until = float("inf")
        self._posts.close()

    def _send(self) -> None:
        queue = self._queue
        bytes_max = 0 if self._loop.time() < self._resting_until or not self._posts.is_possible else BATCH_BYTES
        while queue:
            if bytes_max and self._in_flight:
                allowed_at = self._overlap.next_request_at(self._in_flight, self._began_at)
                if allowed_at > self._loop.time():
                    self._send_at(allowed_at)
                    return
            bodies: list[bytes] = []
            sources = []
            size = 0
            while queue and size < BATCH_BYTES and len(bodies) < BATCH_ITEMS_MAX:
                if (body := (source := queue.popleft()).take_records()) is None:
                    continue
                if len(body) > bytes_max:
                    source.on_response(None)
                else:
                    sources.append(source)
                    bodies.append(body)
                    size += len(body)
            if len(sources) == 1:
                path = f"/tasks/{sources[0].task_id}/steps"
                body = bodies[0]
            elif sources:
                items = [b'{"task_id":"%b",%b' % (one.task_id.encode(), bodies[at][1:]) for at, one in enumerate(sources)]
                path = self._path
                body = b'{"items":[%b]}' % b",".join(items)
            else:
                return
            self._in_flight += 1
            self._began_at = self._loop.time()
            self._posts.post(path, body, partial(self._on_response, sources, self._began_at))

    def _send_at(self, time: float) -> None:
        if self._timer is None and time < math.inf:
            self._timer = self._loop.call_at(time, self._on_timer, context=self._context)

    def _on_timer(self) -> None:
        self._timer = None
        self._send()

    def _on_response(self, sources: list[RecordSource], began_at: float, response: Any) -> None:
        self._in_flight -= 1
        items = None if not isinstance(response, dict) else [response] if len(sources) == 1 else response.get("items")
        if not isinstance(items, list) or len(items) != len(sources):
            self._resting_until = max(self._resting_until, self._loop.time() + REST_S)
            items = [None] * len(sources)
        elif not self._overlap.is_near and all(items):
            self._overlap.note_response(self._loop.time() - began_at)
        for at, source in enumerate(sources):
            source.on_response(items[at])
        if self._queue:
            self._send()
