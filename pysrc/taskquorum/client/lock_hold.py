"""Acquires a distributed lock for one owner, renews it in the background and releases it.

The client measures a lock's lifetime from the moment it sent the request, so it considers the lock expired before the cluster
does. An expired lock is never treated as held again. A wait that is interrupted for any reason does not leave the lock held.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
import os
import socket
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any

from taskquorum.client.lock_checks import until_taken
from taskquorum.client.outages import Patience
from taskquorum.client.transport import Answer, Link
from taskquorum.common.ids import uuid7
from taskquorum.common.lease import lease_clock
from taskquorum.common.urls import segment
from taskquorum.errors import ConflictError, OutcomeUnknownError, ProblemError, ServerUnreachableError, TaskquorumError

OVERLAP_AT = 0.75
"""While waiting for a lock, the next request is sent after this fraction of the current request's wait time.

The requests overlap, so that the owner never loses its place in the lock's queue.
"""
ATTEMPT_CHECK_S = 5.0
"""Interval between renewals of a lock without a time limit, which confirm that it is still held."""
READ_S = 2.0
"""Timeout for reading a held lock between its renewals."""
DEADLOCK_AFTER_S = 10.0
"""Seconds after which a cycle among `with` blocks counts as a deadlock. A timeout around one of them may end it sooner."""
ENCLOSING_OWNERS_MAX = 16
"""Maximum number of names in the request field `enclosing_owners`."""
OWNER = ("owner", "task_id", "epoch")
"""The request fields that identify the owner, which is either a name or a task's attempt."""
ANSWER_S = 1.0
"""Seconds allowed for a response to arrive after the wait for a lock has ended.

It is also the timeout for releasing a lock that was granted just as its wait was cancelled.
"""


class LockLost(TaskquorumError):
    """Raised when a lock is no longer held, because it expired or was released. Another owner may have acquired it since."""


def new_owner() -> str:
    """Returns a unique owner name. It includes the host name, so that people can see who holds a lock."""
    return f"{socket.gethostname()[:200]}/{uuid7()}"


class Hold:
    """One owner's claim on a lock. It is used by one asyncio task at a time, and can be acquired again after a release."""

    def __init__(
        self, link: Link, name: str, body: Mapping[str, Any], *, tenant: str | None, ttl_s: float | None, timeout_s: float | None
    ) -> None:
        """Prepares a hold without acquiring the lock.

        `body` is the body of the acquire request. If it has no owner, a new owner name is generated for each acquire. Without
        `ttl_s`, the lock is held for as long as the owning attempt runs.
        """
        self.name = name
        self.token = 0
        self.grant: Mapping[str, Any] = {}
        """The response to the last acquire."""
        self.link = link
        self.tenant = tenant
        self.owner: tuple[Any, ...] | None = tuple(body[part] for part in OWNER if part in body) or None
        """The identity of the owner, or None if a new owner name is generated for each acquire."""
        self.shared = body.get("mode") == "shared"
        self.timeout_s = timeout_s
        self.began = 0.0
        """The time from which `timeout_s` is measured. The caller sets it before calling `acquire`."""
        self.on_lost: set[Callable[[], None]] = set()
        """Callbacks that run on the link's event loop if the lock is lost. Releasing the lock clears them."""
        self._path = f"/locks/{segment(name)}"
        self._params = {} if tenant is None else {"tenant": tenant}
        self._body = dict(body) if ttl_s is None else {**body, "ttl_ms": round(ttl_s * 1000)}
        self._ttl_s = ttl_s
        self._until = 0.0
        self._pid = 0
        self._enclosing_owners: list[str] = []
        self._names_enclosing_at = math.inf
        self._rejection: ConflictError | None = None
        """The error of a renewal that was rejected before the lock would have expired."""
        self._renewal: asyncio.Task[None] | None = None

    @property
    def remaining_s(self) -> float:
        """Seconds until the lock expires. It is 0 in a forked child, because the lock belongs to the parent process."""
        return max(0.0, self._until - lease_clock()) if self._pid == os.getpid() else 0.0

    @property
    def lost(self) -> bool:
        return self.remaining_s <= 0

    def nest_in(self, enclosing: Iterable[Hold]) -> None:
        """Sets the holds that cannot be released until the next `acquire` returns, outermost first."""
        owners = dict.fromkeys(hold._body["owner"] for hold in enclosing if not hold.lost)
        self._enclosing_owners = list(owners)[-ENCLOSING_OWNERS_MAX:]
        self._names_enclosing_at = lease_clock() + DEADLOCK_AFTER_S

    async def acquire(self) -> None:
        """Waits for the lock. Raises ConflictError with the code `lock_held` after `timeout_s`, or with the code `deadlock`."""
        if self.owner is None:
            self._body["owner"] = new_owner()
        if self.timeout_s is None and "owner" in self._body and not self._enclosing_owners:
            self._enclosing_owners = [self._body["owner"]]  # This shows that the wait does not end by itself.
        self._pid = os.getpid()
        self._rejection = None
        closings = self.link.closings
        while True:
            answer, sent = await self._wait()
            self.grant = answer.body
            self.token = int(answer.body["token"])
            self._count(answer, sent)
            try:
                if self._ttl_s is not None and self._until - lease_clock() < self._ttl_s * 2 / 3:
                    # The server granted the lock at an unknown moment during a long wait, so the client must assume that much of
                    # its TTL is gone. Renew it now to get a full TTL.
                    await self._renew(self._ttl_s)
            except ConflictError:
                continue  # The lock expired before the response arrived.
            except ServerUnreachableError:
                if self.timeout_s is None and self.link.closings == closings:
                    continue  # Acquiring again is safe: the same owner gets the lock back if it still holds it.
                await finish(self.link, self._release(ANSWER_S))
                raise
            except BaseException:
                await finish(self.link, self._release(ANSWER_S))
                raise
            # Start the renewal with empty context variables. Otherwise an agent would treat it as running code of the task
            # function, and would not suspend the task.
            self._renewal = asyncio.create_task(self._renew_while_held(), context=contextvars.Context())
            return

    async def _wait(self) -> tuple[Answer, float]:
        deadline = math.inf if self.timeout_s is None else self.began + self.timeout_s
        patience = Patience(self.link, deadline - lease_clock())
        requests: list[asyncio.Task[Answer]] = []
        try:
            while not patience.is_closed:
                sent = lease_clock()
                wait_ms_max = self.link.wait_ms_max
                wait_ms = int(min(wait_ms_max, max(0, (deadline - sent) * 1000)))
                request = asyncio.create_task(
                    self._acquire(wait_ms, None if self.timeout_s is None else ANSWER_S, is_first=not requests)
                )
                request.add_done_callback(lambda done: done.cancelled() or done.exception())
                # Keep the previous request open. It holds the owner's place in the lock's queue until the new request arrives.
                requests.append(request)
                if len(requests) > 2:
                    requests.pop(0).cancel()
                replace_after_s = wait_ms / 1000 * OVERLAP_AT
                if self._enclosing_owners and sent < self._names_enclosing_at:
                    replace_after_s = min(replace_after_s, self._names_enclosing_at - sent)
                await asyncio.wait({request}, timeout=replace_after_s if wait_ms == wait_ms_max else None)
                if not request.done():
                    continue
                try:
                    return request.result(), sent
                except ConflictError as error:
                    if error.code != "lock_held" or lease_clock() >= deadline:
                        raise
                except (ServerUnreachableError, ProblemError) as error:
                    await patience.pause_after(error)
            raise ServerUnreachableError(
                f"the client was closed while it was waiting for the lock {self.name!r}. Keep the client open while you "
                "use its locks"
            )
        except asyncio.CancelledError:
            for earlier in requests[:-1]:
                earlier.cancel()
            # Ignore a failed cleanup, so that the caller gets CancelledError and not a connection error.
            with contextlib.suppress(TaskquorumError):
                await finish(self.link, self._abandon(requests.pop()))
            raise
        except ServerUnreachableError:
            if not patience.is_closed:
                self.link.clean_up(self._abandon(requests.pop()))  # The lock may have been granted even though no response came.
            raise
        finally:
            # Cancel all outstanding requests. One that is still being retried could otherwise acquire the lock again after it has
            # been released.
            for request in requests:
                request.cancel()

    async def _acquire(self, wait_ms: int, answer_s: float | None, *, is_first: bool) -> Answer:
        path = f"{self._path}/acquire"
        # The response must arrive before `_wait` replaces this request.
        pause_max_s = self.link.wait_ms_max / 1000 * OVERLAP_AT / 2
        async with self.link.long_polls.turn(wait_ms, is_first=is_first, pause_max_s=pause_max_s) as held_ms:
            body = {**self._body, "wait_ms": held_ms}
            if self._enclosing_owners and lease_clock() >= self._names_enclosing_at:
                body["enclosing_owners"] = self._enclosing_owners
            return await self.link.call(
                "POST", path, json=body, params=self._params, safe=True, wait_ms=held_ms, timeout_s=answer_s
            )

    async def _abandon(self, request: asyncio.Task[Answer]) -> None:
        """Cancels a request that is waiting for the lock, and releases the lock if it was granted in the meantime.

        The server removes a disconnected waiter by itself, but it does not take back a lock that it has already granted.
        """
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
        """Renews the lock after each third of its TTL, until it is lost. Each request times out after a fifth of the TTL."""
        ttl_s = self._ttl_s
        while not self.lost:
            pause_s = ATTEMPT_CHECK_S
            within_s = ATTEMPT_CHECK_S
            if ttl_s is not None:
                left_s = self._until - lease_clock()
                pause_s = min(left_s, max(ttl_s / 20, left_s - ttl_s * 2 / 3))
                within_s = min(ttl_s / 5, left_s - pause_s)
            # A takeover only ends the pause early. The renewal decides whether the lock is lost.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await until_taken(self.link, self._is_taken)
            try:
                await self._renew(max(0.001, within_s))
            except ConflictError as error:
                self._rejection = None if self.lost else error
                break
            except Exception:  # noqa: BLE001 — after any error, the lock must either be renewed or be reported as lost.
                continue
        self._until = 0.0
        for callback in list(self.on_lost):
            callback()

    async def _is_taken(self) -> bool:
        """Returns True if the cluster no longer lists this holder, and False if it does or cannot be read."""
        own = self._holder_fields().items()
        try:
            answer = await self.link.call("GET", self._path, params=self._params, timeout_s=READ_S)
            return not any(own <= holder.items() for holder in answer.body["holders"])
        except Exception:  # noqa: BLE001 — a failed check must not stop the renewals.
            return False

    def _stop_renewing(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
        self._until = 0.0

    def _end_locally(self) -> None:
        """Stops treating the lock as held in this process, without calling the `on_lost` callbacks."""
        self._stop_renewing()
        self.on_lost.clear()

    async def release(self) -> None:
        """Releases the lock. Raises LockLost if it had already expired."""
        if self._pid != os.getpid():
            return  # After a fork, the lock belongs to the parent process.
        left_s = self._until - lease_clock()
        self._end_locally()
        if self._rejection is not None:
            raise self._lost_error(self._rejection) from self._rejection
        if left_s <= 0:
            raise LockLost(
                f"the lock {self.name!r} with token {self.token} expired before it was released, so another owner may have "
                "held it at the same time. Check the data that the lock protects, and pass a longer ttl= next time"
            )
        # There is no point in retrying past the expiry time, when the lock is freed anyway.
        within_s = min(left_s, self.link.timeout_s)
        path = f"{self._path}/release"
        try:
            await self.link.call("POST", path, json=self._holder_fields(), params=self._params, safe=False, timeout_s=within_s)
        except ConflictError as error:
            raise self._lost_error(error) from error
        except OutcomeUnknownError, ServerUnreachableError:
            # Retry the release, because a lock without a time limit would stay held until its attempt ends.
            await self._release(math.inf if self._ttl_s is None else within_s)

    def _lost_error(self, rejection: ConflictError) -> LockLost:
        return LockLost(
            f"the lock {self.name!r} was lost before it was released, so another owner may have held it at the same "
            f"time. Check the data that the lock protects. The server reported: {rejection.detail}"
        )

    async def _release(self, within_s: float) -> None:
        """Tries to release the lock, and ignores failures. The lock is either released already or will expire."""
        path = f"{self._path}/release"
        try:
            await self.link.call("POST", path, json=self._holder_fields(), params=self._params, safe=True, timeout_s=within_s)
        except ConflictError, ServerUnreachableError:
            return


async def finish(link: Link, work: Coroutine[Any, Any, None]) -> None:
    """Runs `work` to completion even if the caller is cancelled. A cancelled caller waits briefly, and `Link.close` waits too."""
    task = link.clean_up(work)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        if not task.done():
            await asyncio.wait({task}, timeout=ANSWER_S)
        raise
