"""For operators: a cluster's documents, nodes and members. `AsyncClient` has all of it."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from taskquorum.client.task import Page
from taskquorum.client.transport import ATTEMPT_S, Answer, Link
from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum.common.urls import segment
from taskquorum.errors import ForbiddenError, NotFoundError, OutcomeUnknownError, PreconditionFailedError, ServerUnreachableError

_OF_TENANTS = frozenset({"templates", "schedules", "budgets", "quotas"})


def page(answer: Answer) -> Page:
    body = answer.body
    return Page(
        items=body["items"],
        next_cursor=body.get("next_cursor"),
        revision=int(body.get("revision", answer.revision)),
        count=body.get("count"),
    )


class OperatorCalls:
    """Errors as `AsyncClient` raises them."""

    link: Link
    tenant: str | None

    # ---- the operator's documents ---------------------------------------------------------------

    async def document(self, kind: str, name: str = "") -> Mapping[str, Any]:
        """One of `settings`, `tenants`, `pauses`, `templates`, `schedules`, `budgets` or `quotas`, as its `GET` shows it.

        Raises NotFoundError."""
        body: Mapping[str, Any] = (await self.link.call("GET", _document(kind, name), params=self._own(kind))).body
        if name and (found := body.get("name" if kind == "templates" else "id", name)) != name:
            raise ServerUnreachableError(f"requested {kind} {name!r}, got {found!r}: a proxy on the way rewrites paths")
        return body

    async def documents(self, kind: str, *, cursor: str | None = None) -> Page:
        """One page of a kind, by name."""
        params = {**(self._own(kind) or {}), **({} if cursor is None else {"cursor": cursor})}
        return page(await self.link.call("GET", _document(kind, ""), params=params))

    async def put_document(
        self, kind: str, name: str, body: Mapping[str, Any], *, if_match: int | None = None
    ) -> Mapping[str, Any]:
        """Writes a document whole, with `if_match` only at that revision (0: only when there is none); what is there now.

        It is done once: when the answer to a conditional write is lost, ServerUnreachableError or OutcomeUnknownError says so.
        """
        if if_match is not None:
            return await self._put_at(kind, name, body, if_match)
        deadline = time.monotonic() + self.link.timeout_s
        while True:
            before = await self._revision(kind, name)
            try:
                return await self._put_at(kind, name, body, before)
            except PreconditionFailedError:
                if time.monotonic() >= deadline:
                    raise
            except (ServerUnreachableError, OutcomeUnknownError):
                # Written, or overtaken by another write that came right after it: to do it again would undo that one.
                if before is None or time.monotonic() >= deadline:
                    raise
                if await self._revision(kind, name) != before:
                    return await self.document(kind, name)

    async def _put_at(self, kind: str, name: str, body: Mapping[str, Any], revision: int | None) -> Mapping[str, Any]:
        headers = {"If-Match": f'"{revision}"'} if revision else {} if revision is None else {"If-None-Match": "*"}
        call = self.link.call("PUT", _document(kind, name), json=body, params=self._own(kind), headers=headers, safe=False)
        shown: Mapping[str, Any] = (await call).body
        return shown

    async def _revision(self, kind: str, name: str) -> int | None:
        """Of the document, 0 if there is none; None for a caller who may write it and not read it."""
        try:
            return int((await self.document(kind, name)).get("revision") or 0)
        except NotFoundError:
            return 0
        except ForbiddenError:
            return None

    async def delete_document(self, kind: str, name: str) -> None:
        """Deletes a document. Raises NotFoundError."""
        if ".." in name:
            await self.document(kind, name)  # Sees to it that no proxy takes this for another one.
        await self.link.call("DELETE", f"/{segment(kind)}/{segment(name)}", params=self._own(kind))

    def _own(self, kind: str) -> dict[str, str] | None:
        """The client's tenant, for what belongs to one."""
        return {"tenant": self.tenant} if self.tenant is not None and kind in _OF_TENANTS else None

    # ---- access ---------------------------------------------------------------------------------

    async def create_token(
        self, scopes: Sequence[str], *, tenant: str = DEFAULT_TENANT, expires_at: datetime | None = None,
        requests_per_s: int | None = None, note: str = "",
    ) -> Mapping[str, Any]:  # fmt: skip
        """Makes a token; `token` in the answer is shown once. `tenant="*"` is for all tenants."""
        body: dict[str, Any] = {"scopes": list(scopes), "tenant": tenant, "note": note}
        body |= {} if expires_at is None else {"expires_at": expires_at}
        body |= {} if requests_per_s is None else {"requests_per_s": requests_per_s}
        return await self._post("/tokens", body)

    async def tokens(self) -> Sequence[Mapping[str, Any]]:
        """All tokens with what they allow, without their secrets."""
        items: list[Mapping[str, Any]] = []
        cursor: str | None = None
        while True:
            found = page(await self.link.call("GET", "/tokens", params={"cursor": cursor} if cursor else None))
            items.extend(found.items)
            if not (cursor := found.next_cursor):
                return items

    async def revoke_token(self, token_id: str) -> None:
        """The token stops within a second. Raises NotFoundError."""
        await self.link.call("DELETE", f"/tokens/{segment(token_id)}")

    # ---- conflicts ------------------------------------------------------------------------------

    async def conflicts(
        self, *, kind: str | None = None, task: str | None = None, open: bool | None = None, limit: int = 100,
        cursor: str | None = None,
    ) -> Page:  # fmt: skip
        """One page of conflicts, newest first; `kind` is `resource`, `dependency`, `timing` or `state`."""
        given = {"kind": kind, "task": task, "cursor": cursor, "tenant": self.tenant}
        params = {name: value for name, value in given.items() if value is not None} | {"limit": str(limit)}
        if open is not None:
            params["open"] = str(open).lower()
        return page(await self.link.call("GET", "/conflicts", params=params))

    async def conflict(self, conflict_id: str) -> Mapping[str, Any]:
        """Who clashed over what, who won, and why. Raises NotFoundError."""
        params = None if self.tenant is None else {"tenant": self.tenant}
        body: Mapping[str, Any] = (await self.link.call("GET", f"/conflicts/{segment(conflict_id)}", params=params)).body
        return body

    async def resolve_conflict(self, conflict_id: str, winner: str, *, loser: str = "wait") -> Mapping[str, Any]:
        """Lets one task of an open conflict go on; the others `wait`, are taken back to their checkpoint (`rollback`) or
        cancelled (`cancel`). Raises ConflictError when it is settled."""
        params = None if self.tenant is None else {"tenant": self.tenant}
        path = f"/conflicts/{segment(conflict_id)}/resolve"
        body: Mapping[str, Any] = (
            await self.link.call("POST", path, json={"winner": winner, "loser": loser}, params=params)
        ).body
        return body

    # ---- cluster --------------------------------------------------------------------------------

    async def cluster_status(self) -> Mapping[str, Any]:
        """One node's view of the cluster, at once; what it does not know is None."""
        return await self._get("/cluster/status")

    async def nodes(self) -> Sequence[Mapping[str, Any]]:
        """The nodes with role, status, lag and load."""
        nodes: Sequence[Mapping[str, Any]] = (await self._get("/cluster/nodes"))["nodes"]
        return nodes

    async def stats(self) -> Mapping[str, Any]:
        """Counters, rates and latency percentiles."""
        return await self._get("/coordination/stats")

    async def drain_node(self, node_id: str, *, deadline_ms: int | None = None) -> Mapping[str, Any]:
        """Takes a node's agents and leadership away from it by the deadline (default 1 h)."""
        body = {} if deadline_ms is None else {"deadline_ms": deadline_ms}
        return await self._post(f"/cluster/nodes/{segment(node_id)}/drain", body, safe=True)

    async def drain_progress(self, node_id: str) -> Mapping[str, Any]:
        """Its `state`, the tasks `remaining` at its agents, and the `deadline`."""
        return await self._get(f"/cluster/nodes/{segment(node_id)}/drain")

    async def undrain_node(self, node_id: str) -> None:
        await self.link.call("DELETE", f"/cluster/nodes/{segment(node_id)}/drain", safe=True)

    async def add_member(
        self, node_id: str, address: str | None = None, role: str = "voter", *, wait_ms: int | None = None
    ) -> Mapping[str, Any]:
        """Takes a node in, or changes a member's role or address; `done` says whether it is made, `progress` how far it is."""
        return await self._member({"node_id": node_id, "role": role}, address, wait_ms)

    async def replace_member(self, node_id: str, address: str | None = None, *, wait_ms: int | None = None) -> Mapping[str, Any]:
        """Gives the place of a node that is lost for good to the empty directory of that name."""
        return await self._member({"node_id": node_id, "replace": node_id}, address, wait_ms)

    async def _member(self, body: dict[str, Any], address: str | None, wait_ms: int | None) -> Mapping[str, Any]:
        body |= {} if address is None else {"address": address}
        body |= {} if wait_ms is None else {"wait_ms": wait_ms}
        wait = 0 if wait_ms is None else wait_ms
        answer = await self.link.call("POST", "/cluster/members", json=body, safe=True, wait_ms=wait)
        shown: Mapping[str, Any] = answer.body
        return shown

    async def remove_member(self, node_id: str, *, wait_ms: int | None = None) -> Mapping[str, Any]:
        """Removes a node; leadership is handed over first. Refused where what is left would be no quorum."""
        params = None if wait_ms is None else {"wait_ms": str(wait_ms)}
        path = f"/cluster/members/{segment(node_id)}"
        answer = await self.link.call("DELETE", path, params=params, safe=True, wait_ms=wait_ms or 0)
        body: Mapping[str, Any] = answer.body
        return body

    async def transfer_leader(self, to: str | None = None) -> Mapping[str, Any]:
        """Hands leadership over, to the node named or to the most caught-up one."""
        return await self._post("/cluster/transfer-leader", {} if to is None else {"to": to})

    async def snapshot(self) -> Mapping[str, Any]:
        """Has the node that answers take a snapshot of its state now."""
        return await self._post("/cluster/snapshot", {}, safe=True)

    async def verify(self, *, timeout_ms: int = 60_000) -> Mapping[str, Any]:
        """Has every node recompute its state hash over all rows: `agrees`, and one item a node."""
        return await self._post("/cluster/verify", {"timeout_ms": timeout_ms}, safe=True)

    async def _get(self, path: str) -> Mapping[str, Any]:
        body: Mapping[str, Any] = (await self.link.call("GET", path, timeout_s=min(ATTEMPT_S, self.link.timeout_s))).body
        return body

    async def _post(self, path: str, body: Any, *, safe: bool = False) -> Mapping[str, Any]:
        answer: Mapping[str, Any] | None = (await self.link.call("POST", path, json=body, safe=safe)).body
        return answer or {}


def _document(kind: str, name: str) -> str:
    return f"/{segment(kind)}/{segment(name)}" if name else f"/{segment(kind)}"
