"""The methods of `AsyncClient` for operators: configuration documents, tokens, conflicts and cluster membership."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final, cast

from taskquorum import responses
from taskquorum.client.base import ClientBase, page
from taskquorum.client.task import Dag, Page
from taskquorum.client.transport import ATTEMPT_S
from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum.common.urls import segment
from taskquorum.errors import ConflictError

_DEATH_NOTICED_S: Final = 3.0
"""Twice the time for which the cluster counts a silent node as running."""
_REPLACE_PAUSE_S: Final = 0.5


class OperatorCalls(ClientBase):
    """Methods for configuring and operating a cluster."""

    # ---- documents ------------------------------------------------------------------------------

    async def document(self, kind: str, name: str = "") -> Mapping[str, Any]:
        """Returns a configuration document.

        Args:
            kind: `settings`, `tenants`, `pauses`, `templates`, `schedules`, `budgets` or `quotas`.
            name: The document's name. Leave it empty for `settings`.

        Raises:
            NotFoundError: The document does not exist.
        """
        return await self._documents().get(kind, name)

    async def documents(self, kind: str, *, cursor: str | None = None) -> Page:
        """Returns one page of the documents of a kind, sorted by name."""
        return page(await self._documents().list(kind, cursor))

    async def put_document(
        self, kind: str, name: str, body: Mapping[str, Any], *, if_match: int | None = None
    ) -> Mapping[str, Any]:
        """Creates or replaces a configuration document, and returns it as it is now stored.

        The write is applied at most once, even if it has to be retried. The settings keep their retention and currency, unless
        `body` names them.

        Args:
            kind: The kind of document, as for `document`.
            name: The document's name.
            body: All of its fields. Fields that are left out get their defaults. It can be an edited result of `document`, whose
                read-only fields are ignored.
            if_match: Write only if the document is at this revision. 0 means only if it does not exist.

        Raises:
            PreconditionFailedError: The document is not at the revision `if_match`.
            ServerUnreachableError: The response to a conditional write was lost, so it may or may not have been applied.
            OutcomeUnknownError: The server does not know whether a conditional write was applied.
        """
        return await self._documents().put(kind, name, body, if_match=if_match)

    async def put_template(
        self, name: str, graph: Dag | Mapping[str, Any], *, parameters: Mapping[str, Mapping[str, Any]] | None = None
    ) -> responses.TemplateShown:
        """Creates or replaces a template, which `Task.from_template` turns into a graph.

        Args:
            name: The template's name.
            graph: The graph. In it, `{"$param": "week"}` stands for the value of the parameter `week`.
            parameters: The `type`, `default` and `description` of each parameter, as in `{"week": {"type": "integer"}}`.
        """
        body = {"graph": graph.to_wire() if isinstance(graph, Dag) else graph, "parameters": dict(parameters or {})}
        return cast("responses.TemplateShown", await self._documents().put("templates", name, body))

    async def delete_document(self, kind: str, name: str) -> None:
        """Deletes a configuration document. Raises NotFoundError if it does not exist."""
        await self._documents().delete(kind, name)

    # ---- access ---------------------------------------------------------------------------------

    async def create_token(
        self, scopes: Sequence[str], *, tenant: str = DEFAULT_TENANT, expires_at: datetime | None = None,
        requests_per_s: int | None = None, note: str = "", task_types: Sequence[str] = (), fleet: str | None = None,
    ) -> responses.TokenCreated:  # fmt: skip
        """Creates an API token (docs/operations/access.md).

        Args:
            scopes: The token's permissions, from `submit`, `work`, `read`, `operate`, `metrics`, `log` and `admin`.
            tenant: The tenant that the token can access, or `*` for all tenants.
            expires_at: When the token expires. By default, it never does.
            requests_per_s: The token's rate limit on each node.
            note: A description of the token's purpose.
            task_types: Limits the scope `work` to these task types.
            fleet: Tokens with the same fleet can act for each other's agents.

        Returns:
            The token's details. The secret is in the `token` field, and cannot be retrieved again.
        """
        body: dict[str, Any] = {"scopes": list(scopes), "tenant": tenant, "note": note}
        body |= {} if expires_at is None else {"expires_at": expires_at}
        body |= {} if requests_per_s is None else {"requests_per_s": requests_per_s}
        body |= {"task_types": [task_types] if isinstance(task_types, str) else list(task_types)} if task_types else {}
        body |= {} if fleet is None else {"fleet": fleet}
        return cast("responses.TokenCreated", await self._post("/tokens", body))

    async def tokens(self) -> Sequence[responses.TokenShown]:
        """Returns all tokens with their permissions, but without their secrets."""
        items: list[responses.TokenShown] = []
        cursor: str | None = None
        while True:
            found = page(await self.link.call("GET", "/tokens", params={"cursor": cursor} if cursor else None))
            items.extend(found.items)
            if not (cursor := found.next_cursor):
                return items

    async def revoke_token(self, token_id: str) -> None:
        """Revokes a token, which stops working within a second. Raises NotFoundError if it does not exist."""
        await self.link.call("DELETE", f"/tokens/{segment(token_id)}")

    # ---- conflicts ------------------------------------------------------------------------------

    async def conflicts(
        self, *, kind: str | None = None, task: str | None = None, open: bool | None = None, limit: int = 100,
        cursor: str | None = None,
    ) -> Page[responses.Conflict]:  # fmt: skip
        """Returns one page of conflicts, newest first.

        Args:
            kind: Only conflicts of this kind: `resource`, `dependency`, `timing` or `state`.
            task: Only conflicts that involve this task.
            open: True for only open conflicts, or False for only resolved ones.
            limit: The page size.
            cursor: The `next_cursor` of the previous page.
        """
        given = {"kind": kind, "task": task, "cursor": cursor, "tenant": self.tenant}
        params = {name: value for name, value in given.items() if value is not None} | {"limit": str(limit)}
        if open is not None:
            params["open"] = str(open).lower()
        return page(await self.link.call("GET", "/conflicts", params=params))

    async def conflict(self, conflict_id: str) -> responses.Conflict:
        """Returns a conflict with its parties, its subject, the winner and the reason.

        Raises NotFoundError if it does not exist.
        """
        params = None if self.tenant is None else {"tenant": self.tenant}
        body: responses.Conflict = (await self.link.call("GET", f"/conflicts/{segment(conflict_id)}", params=params)).body
        return body

    async def resolve_conflict(self, conflict_id: str, winner: str, *, loser: str = "wait") -> responses.Conflict:
        """Resolves an open conflict in favor of one task.

        Args:
            conflict_id: The conflict's id.
            winner: The id of the task that continues.
            loser: What happens to the other tasks: `wait`, `rollback` to their checkpoint, or `cancel`.

        Raises:
            ConflictError: The conflict is already resolved.
        """
        params = None if self.tenant is None else {"tenant": self.tenant}
        path = f"/conflicts/{segment(conflict_id)}/resolve"
        body: responses.Conflict = (
            await self.link.call("POST", path, json={"winner": winner, "loser": loser}, params=params)
        ).body
        return body

    # ---- cluster --------------------------------------------------------------------------------

    async def cluster_status(self) -> responses.ClusterStatus:
        """Returns the cluster's status as the responding node sees it, without waiting for a leader. Unknown values are None."""
        return cast("responses.ClusterStatus", await self._get("/cluster/status"))

    async def alerts(self) -> responses.ClusterAlerts:
        """Returns the alerts of all nodes in `items`, each with its `node_id`, and the nodes that are `unreachable`."""
        return cast("responses.ClusterAlerts", await self._get("/cluster/alerts"))

    async def nodes(self) -> Sequence[responses.Node]:
        """Returns the cluster's nodes, each with its role, status, replication lag and load."""
        nodes: Sequence[responses.Node] = (await self._get("/cluster/nodes"))["nodes"]
        return nodes

    async def stats(self) -> responses.Stats:
        """Returns the cluster's counters, rates and latency percentiles."""
        return cast("responses.Stats", await self._get("/coordination/stats"))

    async def drain_node(self, node_id: str, *, deadline_ms: int | None = None) -> responses.NodeDrain:
        """Moves leadership and work away from a node.

        Its agents have `deadline_ms` to finish their tasks, by default one hour. The response lists the types of the tasks that
        no other agent can run in `stranded_task_types`.
        """
        body = {} if deadline_ms is None else {"deadline_ms": deadline_ms}
        return cast("responses.NodeDrain", await self._post(f"/cluster/nodes/{segment(node_id)}/drain", body, safe=True))

    async def drain_progress(self, node_id: str) -> responses.DrainProgress:
        """Returns the `state` of a node's drain, the number of tasks `remaining` on its agents, and the `deadline`."""
        return cast("responses.DrainProgress", await self._get(f"/cluster/nodes/{segment(node_id)}/drain"))

    async def undrain_node(self, node_id: str) -> None:
        """Stops draining a node, so that it receives work again."""
        await self.link.call("DELETE", f"/cluster/nodes/{segment(node_id)}/drain", safe=True)

    async def add_member(
        self, node_id: str, address: str | None = None, role: str = "voter", *, wait_ms: int | None = None
    ) -> responses.MemberChange:
        """Adds a node to the cluster, or changes a member's role or address.

        Args:
            node_id: The node's id.
            address: The node's Raft address, as `HOST:PORT`.
            role: `voter`, `learner` or `observer`.
            wait_ms: How long to wait for the change. It continues in the background after that.

        Returns:
            `done`, which is true when the change is complete, and its `progress`.
        """
        return await self._member({"node_id": node_id, "role": role}, address, wait_ms)

    async def replace_member(
        self, node_id: str, address: str | None = None, *, wait_ms: int | None = None
    ) -> responses.MemberChange:
        """Replaces a permanently lost node with a new one that has the same id and an empty data directory.

        The cluster counts a node as running for 1.5 seconds after it has stopped, and refuses to replace it. If you pass
        `wait_ms`, up to 3 seconds of it are used to wait until the cluster notices.
        """
        allowed_s = (wait_ms or 0) / 1000
        deadline = time.monotonic() + min(allowed_s, _DEATH_NOTICED_S)
        while True:
            try:
                return await self._member({"node_id": node_id, "replace": node_id}, address, wait_ms)
            except ConflictError as error:
                has_time_left = time.monotonic() + _REPLACE_PAUSE_S <= deadline
                if error.code != "member_alive" or not has_time_left:
                    raise
            await asyncio.sleep(_REPLACE_PAUSE_S)

    async def _member(self, body: dict[str, Any], address: str | None, wait_ms: int | None) -> responses.MemberChange:
        body |= {} if address is None else {"address": address}
        body |= {} if wait_ms is None else {"wait_ms": wait_ms}
        wait = 0 if wait_ms is None else wait_ms
        answer = await self.link.call("POST", "/cluster/members", json=body, safe=True, wait_ms=wait)
        shown: responses.MemberChange = answer.body
        return shown

    async def remove_member(self, node_id: str, *, wait_ms: int | None = None) -> responses.MemberChange:
        """Removes a node, after transferring leadership if necessary. The request is rejected if the cluster would lose its
        quorum.
        """
        params = None if wait_ms is None else {"wait_ms": str(wait_ms)}
        path = f"/cluster/members/{segment(node_id)}"
        answer = await self.link.call("DELETE", path, params=params, safe=True, wait_ms=wait_ms or 0)
        body: responses.MemberChange = answer.body
        return body

    async def transfer_leader(self, to: str | None = None) -> responses.Done:
        """Transfers leadership to the node `to`, or by default to the most up-to-date follower."""
        return cast("responses.Done", await self._post("/cluster/transfer-leader", {} if to is None else {"to": to}))

    async def require_access_control(self, required: bool) -> responses.Done:
        """Sets whether the cluster requires access control of its nodes. Turn that off before you restart them without tokens."""
        return cast("responses.Done", await self._post("/cluster/access-control", {"required": required}, safe=True))

    async def confirm_directories(self) -> responses.DirectoriesConfirmed:
        """Confirms that the nodes' data directories were moved and not copied, so that they delete from the bucket again."""
        return cast("responses.DirectoriesConfirmed", await self._post("/cluster/confirm-directories", {}, safe=True))

    async def confirm_restore(
        self, *, keep_tokens: bool = False, nothing_ran: bool = False, dry_run: bool = False
    ) -> responses.RestoreShown:
        """Releases a cluster that was restored from a backup, and returns what that does (docs/operations/backup.md).

        Args:
            keep_tokens: Lets the backup's remaining tokens work again. Without it, they must have been revoked.
            nothing_ran: Declares that the earlier cluster ran no task after the backup, so that no effect needs a decision.
            dry_run: Leaves the cluster on hold.
        """
        if dry_run:
            return cast("responses.RestoreShown", (await self.link.call("GET", "/cluster/restore")).body)
        body = {"keep_tokens": keep_tokens, "nothing_ran": nothing_ran}
        return cast("responses.RestoreShown", await self._post("/cluster/confirm-restore", body, safe=True))

    async def snapshot(self) -> responses.Done:
        """Makes the responding node take a snapshot of its state."""
        return cast("responses.Done", await self._post("/cluster/snapshot", {}, safe=True))

    async def verify(self, *, timeout_ms: int = 60_000) -> responses.Verification:
        """Makes every node recompute its state hash from all rows, and check its blobs.

        Returns whether the hashes match in `agrees`, and the `nodes`.
        """
        return cast("responses.Verification", await self._post("/cluster/verify", {"timeout_ms": timeout_ms}, safe=True))

    async def _get(self, path: str) -> Mapping[str, Any]:
        body: Mapping[str, Any] = (await self.link.call("GET", path, timeout_s=min(ATTEMPT_S, self.link.timeout_s))).body
        return body
