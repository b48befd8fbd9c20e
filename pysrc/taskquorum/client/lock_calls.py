"""The methods of `AsyncClient` for distributed locks."""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Literal, cast

from taskquorum import responses
from taskquorum.client.base import ClientBase, page
from taskquorum.client.locks import Hold, Lock
from taskquorum.client.task import Page
from taskquorum.common.durations import seconds
from taskquorum.common.urls import segment
from taskquorum.errors import ConflictError

LockMode = Literal["exclusive", "shared"]
LockPolicy = Literal["wait", "wound"]


class LockCalls(ClientBase):
    """Methods for holding a lock during a block, and for acquiring and releasing one explicitly."""

    def lock(
        self,
        name: str,
        *,
        ttl: float | timedelta = 30.0,
        timeout_s: float | timedelta | None = None,
        mode: LockMode = "exclusive",
        priority: int | None = None,
        policy: LockPolicy = "wait",
        owner: str | None = None,
    ) -> Lock:
        """Returns a distributed lock, for use as `async with client.lock("name") as lock:`.

        The lock is held and renewed until the block ends. Send `lock.token` with every write, so that the resource can reject
        writes from a former holder (docs/guides/locks.md).

        Args:
            name: The lock's name.
            ttl: Seconds after which the lock is freed if this process dies or hangs.
            timeout_s: How long to wait for the lock. With None, the wait continues even through an outage.
            mode: `exclusive`, or `shared` to allow other shared holders at the same time.
            priority: Wait ahead of owners with a lower priority.
            policy: `wait`, or `wound` to take the lock away from younger owners and wait only for older ones.
            owner: The holder's name. By default, a unique name is generated.

        Raises:
            LockLost: The lock was lost before the block ended.
            ConflictError: With the code `lock_held` if `timeout_s` has passed, or `deadlock` if the holders would wait for each
                other.
        """
        body: dict[str, Any] = {"mode": mode, "policy": policy} | ({} if owner is None else {"owner": owner})
        if priority is not None:
            body |= {"order": "priority", "priority": priority}
        return Lock(Hold(self.link, name, body, tenant=self.tenant, ttl_s=seconds(ttl), timeout_s=seconds(timeout_s)))

    async def acquire_lock(
        self, name: str, owner: str, *, ttl: float | timedelta = 30.0, wait_ms: int = 0, **more: Any
    ) -> responses.LockGranted:
        """Acquires a lock that you renew and release yourself.

        Args:
            name: The lock's name.
            owner: The holder's name. The same owner gets the same token again while it holds the lock.
            ttl: Seconds after which the lock is freed unless it is renewed.
            wait_ms: How long to wait if the lock is held.
            **more: Other fields of the API's acquire request, such as `mode`.

        Returns:
            The fencing `token`, and `expires_in_ms`.
        """
        deadline = time.monotonic() + wait_ms / 1000
        is_first = True
        while True:
            try:
                async with self.link.long_polls.turn(wait_ms, is_first=is_first) as held_ms:
                    body = {"owner": owner, "ttl_ms": round(seconds(ttl) * 1000), "wait_ms": held_ms, **more}
                    return cast("responses.LockGranted", await self._on_lock(name, "acquire", body, held_ms))
            except ConflictError as error:
                # The request may have waited for less than `wait_ms`, to stay below a proxy's idle timeout or to save a
                # connection. If so, send another request for the remaining time.
                was_shortened = wait_ms > min(held_ms, self.link.wait_ms_max)
                is_first = False
                wait_ms = int((deadline - time.monotonic()) * 1000)
                if error.code != "lock_held" or not was_shortened or wait_ms <= 0:
                    raise

    async def renew_lock(self, name: str, token: int, *, owner: str | None = None) -> responses.LockGranted:
        """Resets a lock's time to live.

        Holders of a shared lock can have the same token. In that case, pass `owner` to identify the holder.

        Raises:
            ConflictError: With the code `stale_token`, if the lock is no longer held with this token.
        """
        return cast("responses.LockGranted", await self._on_lock(name, "renew", _held(token, owner)))

    async def release_lock(self, name: str, token: int, *, owner: str | None = None) -> responses.LockReleased:
        """Releases a lock. For a shared lock, `owner` identifies the holder.

        Raises:
            ConflictError: With the code `stale_token`, if the lock is no longer held with this token.
        """
        return cast("responses.LockReleased", await self._on_lock(name, "release", _held(token, owner)))

    async def _on_lock(self, name: str, verb: str, body: Mapping[str, Any], wait_ms: int = 0) -> Mapping[str, Any]:
        path = f"/locks/{segment(name)}/{verb}"
        answer = await self.link.call("POST", path, json=body, params=self._tenant(), safe=verb != "release", wait_ms=wait_ms)
        shown: Mapping[str, Any] = answer.body
        return shown

    async def show_lock(self, name: str) -> responses.Lock:
        """Returns a lock's `holders` and its `queue` of waiters. Both are empty if the lock is free."""
        shown: responses.Lock = (await self.link.call("GET", f"/locks/{segment(name)}", params=self._tenant())).body
        return shown

    async def locks(self, *, cursor: str | None = None) -> Page[responses.Lock]:
        """Returns one page of the locks that are currently held, sorted by name."""
        params = self._tenant() | ({} if cursor is None else {"cursor": cursor})
        return page(await self.link.call("GET", "/locks", params=params))

    def _tenant(self) -> dict[str, str]:
        return {} if self.tenant is None else {"tenant": self.tenant}


def _held(token: int, owner: str | None) -> dict[str, Any]:
    return {"token": token} | ({} if owner is None else {"owner": owner})
