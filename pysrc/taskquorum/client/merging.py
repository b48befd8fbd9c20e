"""Merges the concurrent submits and waits of one client into shared requests, because a request costs more than a task.

If a merged call does not get a normal response, it is sent again in its own request, which raises the usual errors. Resending is
safe because the task has an id.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, Final

from taskquorum.client.trace_context import trace_headers
from taskquorum.client.transport import Answer, Link
from taskquorum.common.ids import is_uuid
from taskquorum.errors import ProblemError, ServerUnreachableError

CALLS_MIN: Final = 16
"""The number of calls that must be in progress before they are merged.

With fewer calls, merging does not pay off, because a merged `submit(wait=True)` needs a second round trip.
"""
SUBMITS_MAX: Final = 100
SUBMIT_BYTES_MAX: Final = 8 << 10
"""The largest task that is merged with others. A larger task is submitted in its own request."""
WAITS_MAX: Final = 32
"""The usual limit on tasks in one merged wait request. It is small because the node rechecks all whenever one finishes."""
CROWDED_REQUESTS: Final = 128
CROWDED_WAITS_MAX: Final = 100
"""Replaces `WAITS_MAX` when the waits would need more than `CROWDED_REQUESTS` requests. A node accepts no more."""
SPARSE_REQUESTS_MAX: Final = 64
"""Number of wait requests that may be less than half full before they are replaced by full ones."""
LINGER_S: Final = 0.02
"""The longest time for which new submits are collected while an earlier merged request is still in progress."""
REST_S: Final = 10.0
"""How long merging is turned off after a merged request was rejected, for example by a proxy."""

_Call = tuple[Any, asyncio.Future[Answer | None]]


class _Queue:
    """Collects the calls of one iteration of the event loop, and starts an asyncio task for each group of them."""

    def __init__(self, link: Link, send: Callable[[list[_Call]], Awaitable[None]], calls_max: int, linger_s: float) -> None:
        self._link = link
        self._send = send
        self._calls_max = calls_max
        self._linger_s = linger_s
        self._calls: list[_Call] = []
        self._flush: asyncio.Handle | None = None
        self._requests: dict[asyncio.Task[None], list[_Call]] = {}
        self._closings = link.closings
        self.resting_until = 0.0

    def add(self, *calls: _Call) -> None:
        self._calls += calls
        if self._flush is None:
            loop = calls[0][1].get_loop()
            context = contextvars.Context()
            lingers = self._linger_s and self._requests
            self._flush = (
                loop.call_later(self._linger_s, self._start, context=context)
                if lingers
                else loop.call_soon(self._start, context=context)
            )

    def _start(self) -> None:
        if self._flush is not None:
            self._flush.cancel()
        calls = [call for call in self._calls if not call[1].done()]
        self._calls = []
        self._flush = None
        for first in range(0, len(calls), self._calls_max):
            group = calls[first : first + self._calls_max]
            request = asyncio.Task(self._request(group), loop=group[0][1].get_loop())
            self._requests[request] = group
            request.add_done_callback(lambda done, group=group: self._on_ended(done, group))  # type: ignore[misc]

    async def _request(self, calls: list[_Call]) -> None:
        try:
            if self._link.closings != self._closings:
                raise ServerUnreachableError("the client was closed. Keep it open until all of its calls have returned")
            await self._send(calls)
        # The client has timed out or was closed, so fail the calls instead of resending each one.
        except ServerUnreachableError as error:
            for _, result in calls:
                if not result.done():
                    (own := copy.copy(error)).__cause__ = error.__cause__
                    result.set_exception(own)
        except ProblemError:
            self.resting_until = time.monotonic() + REST_S

    def _on_ended(self, request: asyncio.Task[None], calls: list[_Call]) -> None:
        self._requests.pop(request, None)
        if not request.cancelled() and request.exception() is not None:
            self.resting_until = time.monotonic() + REST_S
        for _, result in calls:
            if not result.done():
                result.set_result(None)
        if self._linger_s and self._calls:
            self._start()


class _WaitQueue(_Queue):
    """Also combines waits that began at different times, which would otherwise hold one connection each."""

    def _start(self) -> None:
        waits = len(self._calls) + sum(map(len, self._requests.values()))
        self._calls_max = CROWDED_WAITS_MAX if waits > CROWDED_REQUESTS * WAITS_MAX else WAITS_MAX
        sparse = [request for request, group in self._requests.items() if 0 < len(group) < self._calls_max // 2]
        if len(sparse) > SPARSE_REQUESTS_MAX:
            for request in sparse:
                if request.cancel():
                    group = self._requests.pop(request)
                    self._calls += group
                    group.clear()
        super()._start()


class Merging:
    """Combines one client's concurrent submits and waits into shared requests.

    If a submit or a wait returns None here, the caller must send a request of its own.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._calls = 0
        self._session: object = None

    def __enter__(self) -> None:
        """Counts a submit or a wait as in progress."""
        self._calls += 1

    def __exit__(self, *error: object) -> None:
        self._calls -= 1

    def is_on(self, *, even_if_traced: bool = False) -> bool:
        """Returns whether the current call should be merged with others.

        A traced call is normally not merged, because it needs a request of its own to carry its trace headers.
        """
        if self._calls < CALLS_MIN or (not even_if_traced and trace_headers()):
            return False
        # Create new queues for a new HTTP session. The session changes when the client was closed or has moved to another event
        # loop.
        if (session := self._link.session()) is not self._session:
            self._session = session
            self._submits = _Queue(self._link, self._send_submits, SUBMITS_MAX, LINGER_S)
            self._waits = _WaitQueue(self._link, self._send_waits, WAITS_MAX, 0)
        return True

    async def submit(self, body: bytes) -> Answer | None:
        """Submits a task in a shared request, or returns None if the caller must send it alone.

        The task must have an id, so that resending it is safe.
        """
        return await self._result(self._submits, body) if len(body) <= SUBMIT_BYTES_MAX else None

    async def wait(self, task_id: str, timeout_s: float) -> Answer | None:
        """Waits in a shared request until the task has finished or is parked, and returns it.

        Returns None after the timeout, or if the caller must send its own request.
        """
        if not isinstance(task_id, str) or not is_uuid(task_id):
            return None
        try:
            async with asyncio.timeout(None if timeout_s == math.inf else timeout_s):
                return await self._result(self._waits, task_id.lower())
        except TimeoutError:
            return None

    async def _result(self, queue: _Queue, value: Any) -> Answer | None:
        if time.monotonic() < queue.resting_until:
            return None
        queue.add((value, result := asyncio.get_running_loop().create_future()))
        answer: Answer | None = await result
        return answer

    async def _send_submits(self, calls: list[_Call]) -> None:
        body = b"[%b]" % b",".join([body for body, _ in calls])
        answer = await self._link.call("POST", "/tasks/distributed", body=body, safe=True)
        for at, ((_, result), item) in enumerate(zip(calls, answer.body["items"], strict=True)):
            for warning in item.get("warnings", ()):
                warning["field"] = warning["field"].removeprefix(f"/{at}")
            if "revision" in item and not result.done():
                result.set_result(replace(answer, body=item, revision=item["revision"]))

    async def _send_waits(self, calls: list[_Call]) -> None:
        """Sends one wait request for all the calls. A call whose task has not finished is queued for the next request."""
        request = asyncio.current_task()
        queue = self._waits
        wait_ms = self._link.wait_ms_max

        def cancel_if_abandoned(ended: asyncio.Future[Any]) -> None:
            if request is not None and all(result.done() for _, result in calls):
                request.cancel()

        results = [result for _, result in calls]  # The queue empties `calls` when it moves them to another request.
        for result in results:
            result.add_done_callback(cancel_if_abandoned)
        try:
            body = {"ids": [task_id for task_id, _ in calls], "wait_ms": wait_ms}
            answer = await self._link.call("POST", "/tasks/wait-any", json=body, safe=True, wait_ms=wait_ms)
        finally:
            for result in results:
                result.remove_done_callback(cancel_if_abandoned)
        found = {task["id"]: task for task in answer.body["items"]}
        left = []
        given = set()
        for call in calls:
            task_id, result = call
            if result.done():
                continue
            if task_id in found:
                # Give each further caller its own copy, because a caller may change its result. Copying here is safe, because no
                # caller runs before this loop ends.
                result.set_result(replace(answer, body=copy.deepcopy(found[task_id]) if task_id in given else found[task_id]))
                given.add(task_id)
            elif task_id in answer.body["unknown"]:
                result.set_result(None)
            else:
                left.append(call)
        calls.clear()
        if left:
            queue.add(*left)
