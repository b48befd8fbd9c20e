"""Reads and writes configuration documents: settings, tenants, pauses, templates, schedules, budgets and quotas."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from taskquorum.client.transport import Answer, Link
from taskquorum.common.urls import segment
from taskquorum.errors import (
    ForbiddenError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionFailedError,
    ServerUnreachableError,
    StillBusyError,
    StillUnavailableError,
)

_PER_TENANT = frozenset({"templates", "schedules", "budgets", "quotas"})


class Documents:
    """Makes the document requests for one client."""

    def __init__(self, link: Link, tenant: str | None) -> None:
        self._link = link
        self._tenant = tenant

    async def get(self, kind: str, name: str) -> Mapping[str, Any]:
        body: Mapping[str, Any] = (await self._link.call("GET", _path(kind, name), params=self.tenant_params(kind))).body
        if name and (found := body.get("name" if kind == "templates" else "id", name)) != name:
            raise ServerUnreachableError(
                f"requested {kind} {name!r}, got {found!r}: a proxy on the way rewrites paths. "
                "Configure it to pass paths through unchanged"
            )
        return body

    async def list(self, kind: str, cursor: str | None) -> Answer:
        params = {**(self.tenant_params(kind) or {}), **({} if cursor is None else {"cursor": cursor})}
        return await self._link.call("GET", _path(kind, ""), params=params)

    async def put(self, kind: str, name: str, body: Mapping[str, Any], *, if_match: int | None = None) -> Mapping[str, Any]:
        """Replaces a document. The request is conditional even without `if_match`, so that a retry cannot apply it twice."""
        if if_match is not None:
            return await self._put_at(kind, name, body, if_match)
        deadline = time.monotonic() + self._link.timeout_s
        while True:
            before = await self._revision(kind, name)
            try:
                return await self._put_at(kind, name, body, before)
            except PreconditionFailedError:
                if time.monotonic() >= deadline:
                    raise
            except StillBusyError, StillUnavailableError:
                raise
            except ServerUnreachableError, OutcomeUnknownError:
                if before is None or time.monotonic() >= deadline:
                    raise
                # The response was lost. If the revision has changed, either this write or someone else's later write was applied.
                # Do not retry, because that could overwrite the later write.
                if await self._revision(kind, name) != before:
                    return await self.get(kind, name)

    async def _put_at(self, kind: str, name: str, body: Mapping[str, Any], revision: int | None) -> Mapping[str, Any]:
        headers = {"If-Match": f'"{revision}"'} if revision else {} if revision is None else {"If-None-Match": "*"}
        call = self._link.call("PUT", _path(kind, name), json=body, params=self.tenant_params(kind), headers=headers, safe=False)
        shown: Mapping[str, Any] = (await call).body
        return shown

    async def _revision(self, kind: str, name: str) -> int | None:
        """Returns the document's revision, 0 if it does not exist, or None if the token is not allowed to read it."""
        try:
            return int((await self.get(kind, name)).get("revision") or 0)
        except NotFoundError:
            return 0
        except ForbiddenError:
            return None

    async def delete(self, kind: str, name: str) -> None:
        await self._link.call("DELETE", f"/{segment(kind)}/{segment(name)}", params=self.tenant_params(kind))

    def tenant_params(self, kind: str) -> dict[str, str] | None:
        """Returns the `tenant` query parameter, if documents of this kind belong to a tenant."""
        return {"tenant": self._tenant} if self._tenant is not None and kind in _PER_TENANT else None


def _path(kind: str, name: str) -> str:
    return f"/{segment(kind)}/{segment(name)}" if name else f"/{segment(kind)}"
