"""One owner's hold on one lock of the cluster: acquired, renewed in the background, released.

What always holds: this side counts a lock's time from the moment it *sent* the request, so its own clock runs out before the
cluster's; a lock that ran out is never taken for held again. A wait that ends early, however it ends, leaves no lock behind.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from taskquorum.client.transport import Answer, Link
from taskquorum.common.ids import uuid7
from taskquorum.common.lease import lease_clock
from taskquorum.common.protocol import WAIT_MS_MAX
from taskquorum.common.urls import segment
from taskquorum.errors import ConflictError, OutcomeUnknownError, ServerUnreachableError, TaskquorumError

PLACE_S = 45.0
"""A longer wait is made of requests this far apart; the owner keeps its place in the queue."""
ATTEMPT_CHECK_S = 5.0
"""How often a lock without a time limit is checked: whether it is still held."""
OWNER = ("owner", "task_id", "epoch")
"""Members of a request that name the owner: a name, or a task's attempt."""
ANSWER_S = 1.0
"""So long after the end of a wait its answer may come, and a cancelled one may take to give back what it got."""


class LockLost(TaskquorumError):
    """The lock is not held: its time ran out, or it was released. Others may have had it since."""


def new_owner() -> str:
    """A name that no other holder has, with this machine's for people."""
    return f"{socket.gethostname()[:200]}/{uuid7()}"


class Hold:
    """Used by one task at a time, on the link's event loop; it can be acquired again after it was released."""

    def __init__(
        self, link: Link, name: str, body: Mapping[str, Any], *, tenant: str | None, ttl_s: float | None, timeout_s: float | None
    ) -> None:
        """`body` is that of an acquire; one that names no owner gets a new one each time. Without `ttl_s` the hold lasts as long
        as the attempt that it is for."""
        self.name = name
        self.token = 0
        self.link = link
        self.tenant = tenant
        self.owner: tuple[Any, ...] | None = tuple(body[part] for part in OWNER if part in body) or None
        """None for a new one each time."""
        self.shared = body.get("mode") == "shared"
        self.timeout_s = timeout_s
        self.began = 0.0
        """When the wait began, which `timeout_s` bounds: set before it is acquired."""
        self.on_lost: set[Callable[[], None]] = set()
        """Called on the link's loop if it is lost; emptied when it is released."""
        self._path = f"/locks/{segment(name)}"
        self._params = {} if tenant is None else {"tenant": tenant}
        self._body = dict(body) if ttl_s is None else {**body, "ttl_ms": round(ttl_s * 1000)}
        self._ttl_s = ttl_s
        self._until = 0.0
        self._pid = 0
        self._unreachable: ServerUnreachableError | None = None
        self._renewal: asyncio.Task[None] | None = None

    @property
    def remaining_s(self) -> float:
        """0 also in a child process after a fork: the lock is its parent's."""
        return max(0.0, self._until - lease_clock()) if self._pid == os.getpid() else 0.0

    @property
    def lost(self) -> bool:
        return self.remaining_s <= 0

    async def acquire(self) -> None:
        """Waits for the lock. Raises ConflictError: `lock_held` after `timeout_s`, or `deadlock` with the circle."""
        if self.owner is None:
            self._body["owner"] = new_owner()
        self._pid = os.getpid()
        while True:
            answer, sent = await self._wait()
            self.token = int(answer.body["token"])
            self._count(answer, sent)
            try:
                if self._ttl_s is not None and self._until - lease_clock() < self._ttl_s * 2 / 3:
                    # It was granted some time ago: only a renewal tells the time that is left.
                    await self._renew(self._ttl_s)
            except ConflictError:
                continue  # It ended before the answer arrived.
            except BaseException:
                await finish(self.link, self._release(ANSWER_S))
                raise
            self._renewal = asyncio.create_task(self._renew_while_held())
            return

    async def _wait(self) -> tuple[Answer, float]:
        deadline = None if self.timeout_s is None else self.began + self.timeout_s
        while True:
            sent = lease_clock()
            left_ms = WAIT_MS_MAX if deadline is None else max(0, int((deadline - sent) * 1000))
            request = asyncio.create_task(self._acquire(min(left_ms, WAIT_MS_MAX), None if deadline is None else ANSWER_S))
            request.add_done_callback(self._on_answer)
            try:
                done, _ = await asyncio.wait({request}, timeout=PLACE_S if left_ms >= WAIT_MS_MAX else None)
            except asyncio.CancelledError:
                await finish(self.link, self._abandon(request))
                raise
            if not done:
                if self._unreachable is not None:
                    request.cancel()
                    raise self._unreachable
                continue
            try:
                return request.result(), sent
            except ServerUnreachableError:
                self.link.clean_up(self._abandon(request))  # It may have been granted all the same.
                raise
            except ConflictError as error:
                if error.code != "lock_held" or (deadline is not None and lease_clock() >= deadline):
                    raise

    def _on_answer(self, request: asyncio.Task[Answer]) -> None:
        """Answers to older requests do not matter, for the newest one has the place in the queue; that no server answered
        does."""
        error = None if request.cancelled() else request.exception()
        self._unreachable = error if isinstance(error, ServerUnreachableError) else None

    async def _acquire(self, wait_ms: int, answer_s: float | None) -> Answer:
        body = {**self._body, "wait_ms": wait_ms}
        path = f"{self._path}/acquire"
        return await self.link.call("POST", path, json=body, params=self._params, safe=True, wait_ms=wait_ms, timeout_s=answer_s)

    async def _abandon(self, request: asyncio.Task[Answer]) -> None:
        """Ends a wait. The server frees the place when the connection closes, and the lock too, unless it had answered."""
        request.cancel()
        await asyncio.wait({request})
        if not request.cancelled() and request.exception() is None:
            self.token = int(request.result().body["token"])
        else:
            holders = (await self.link.call("GET", self._path, params=self._params, timeout_s=ANSWER_S)).body["holders"]
            held = [hold for hold in holders if self._owner_fields().items() <= hold.items()]
            if not held:
                return
            self.token = int(held[0]["token"])
        await self._release(ANSWER_S)

    def _count(self, answer: Answer, sent: float) -> None:
        expires_in_ms = answer.body["expires_in_ms"]
        self._until = float("inf") if expires_in_ms is None else sent + expires_in_ms / 1000

    def _owner_fields(self) -> dict[str, Any]:
        return {part: self._body[part] for part in OWNER if part in self._body}

    def _holder_fields(self) -> dict[str, Any]:
        return {"token": self.token, **self._owner_fields()}

    async def _renew(self, within_s: float) -> None:
        sent = lease_clock()
        path = f"{self._path}/renew"
        answer = await self.link.call(
            "POST", path, json=self._holder_fields(), params=self._params, safe=True, timeout_s=within_s
        )
        self._count(answer, sent)

    async def _renew_while_held(self) -> None:
        """Renews whenever a third of the time has passed, until that fails for good. A server that hangs costs a fifth."""
        ttl_s = self._ttl_s
        while not self.lost:
            pause_s, within_s = ATTEMPT_CHECK_S, ATTEMPT_CHECK_S
            if ttl_s is not None:
                left_s = self._until - lease_clock()
                pause_s = min(left_s, max(ttl_s / 20, left_s - ttl_s * 2 / 3))
                within_s = min(ttl_s / 5, left_s - pause_s)
            await asyncio.sleep(max(0.0, pause_s))
            try:
                await self._renew(max(0.001, within_s))
            except ConflictError:
                break
            except TaskquorumError:
                continue
        self._until = 0.0
        for callback in list(self.on_lost):
            callback()

    async def release(self) -> None:
        """Raises LockLost when it had ended before."""
        if self._pid != os.getpid():
            return  # It is the parent process's.
        if self._renewal is not None:
            self._renewal.cancel()
        left_s, self._until = self._until - lease_clock(), 0.0
        self.on_lost.clear()
        if left_s <= 0:
            raise LockLost(f"the lock {self.name!r} with token {self.token} ended before it was released")
        # It is free by then, whether a server can be reached or not.
        within_s = min(left_s, self.link.timeout_s)
        path = f"{self._path}/release"
        try:
            await self.link.call("POST", path, json=self._holder_fields(), params=self._params, safe=False, timeout_s=within_s)
        except ConflictError as error:
            raise LockLost(f"the lock {self.name!r}: {error.detail}") from error
        except (OutcomeUnknownError, ServerUnreachableError):
            await self._release(within_s)

    async def _release(self, within_s: float) -> None:
        """It may have been released already. Whatever keeps it from being released now, it ends by its time."""
        path = f"{self._path}/release"
        try:
            await self.link.call("POST", path, json=self._holder_fields(), params=self._params, safe=True, timeout_s=within_s)
        except (ConflictError, ServerUnreachableError):
            return


async def finish(link: Link, work: Coroutine[Any, Any, None]) -> None:
    """Does `work` to its end, whatever cancels the caller meanwhile: that waits a moment longer, and the link for the rest."""
    task = link.clean_up(work)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        if not task.done():
            await asyncio.wait({task}, timeout=ANSWER_S)
        raise
