"""Locks: held for a block, or taken and released by calls. `AsyncClient` has all of it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from taskquorum.client.locks import Hold, Lock
from taskquorum.client.operations import page
from taskquorum.client.task import Page
from taskquorum.client.transport import Link
from taskquorum.common.urls import segment

LockMode = Literal["exclusive", "shared"]
LockPolicy = Literal["wait", "wound"]


class LockCalls:
    """Errors as `AsyncClient` raises them."""

    link: Link
    tenant: str | None

    def lock(
        self,
        name: str,
        *,
        ttl: float = 30.0,
        timeout_s: float | None = None,
        mode: LockMode = "exclusive",
        priority: int | None = None,
        policy: LockPolicy = "wait",
        owner: str | None = None,
    ) -> Lock:
        """`async with client.lock("door") as lock:` holds the lock for the block and renews it; `lock.token` fences what the
        block writes.

        `ttl` seconds (30) after this process died, or hangs, the lock is free. It is waited for at most `timeout_s`
        (None: as long as it takes), before those of a lower `priority` if one is given. Raises LockLost inside the block
        when it is lost, ConflictError `lock_held` when the time runs out, `deadlock` when its holders would wait for each
        other.
        """
        body: dict[str, Any] = {"mode": mode, "policy": policy} | ({} if owner is None else {"owner": owner})
        if priority is not None:
            body |= {"order": "priority", "priority": priority}
        return Lock(Hold(self.link, name, body, tenant=self.tenant, ttl_s=ttl, timeout_s=timeout_s))

    async def acquire_lock(self, name: str, owner: str, *, ttl: float = 30.0, wait_ms: int = 0, **more: Any) -> Mapping[str, Any]:
        """Takes a lock without a block around it: `{token, expires_in_ms}`. `more` as in API `acquire`."""
        body = {"owner": owner, "ttl_ms": round(ttl * 1000), "wait_ms": wait_ms, **more}
        return await self._on_lock(name, "acquire", body, wait_ms)

    async def renew_lock(self, name: str, token: int, *, owner: str | None = None) -> Mapping[str, Any]:
        """The lock lasts its whole time again. Several who share it may have the same token: then `owner` names the one that
        renews. Raises ConflictError `stale_token`."""
        return await self._on_lock(name, "renew", _held(token, owner))

    async def release_lock(self, name: str, token: int, *, owner: str | None = None) -> Mapping[str, Any]:
        """Releases the lock; `owner` as in `renew_lock`. Raises ConflictError `stale_token`."""
        return await self._on_lock(name, "release", _held(token, owner))

    async def _on_lock(self, name: str, verb: str, body: Mapping[str, Any], wait_ms: int = 0) -> Mapping[str, Any]:
        path = f"/locks/{segment(name)}/{verb}"
        answer = await self.link.call("POST", path, json=body, params=self._tenant(), safe=verb != "release", wait_ms=wait_ms)
        shown: Mapping[str, Any] = answer.body
        return shown

    async def show_lock(self, name: str) -> Mapping[str, Any]:
        """The lock's `holders` and `queue`: both are empty for a free one."""
        shown: Mapping[str, Any] = (await self.link.call("GET", f"/locks/{segment(name)}", params=self._tenant())).body
        return shown

    async def locks(self, *, cursor: str | None = None) -> Page:
        """One page of the locks that are held, by name."""
        params = self._tenant() | ({} if cursor is None else {"cursor": cursor})
        return page(await self.link.call("GET", "/locks", params=params))

    def _tenant(self) -> dict[str, str]:
        return {} if self.tenant is None else {"tenant": self.tenant}


def _held(token: int, owner: str | None) -> dict[str, Any]:
    return {"token": token} | ({} if owner is None else {"owner": owner})
