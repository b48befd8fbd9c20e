"""The methods of `AsyncClient` for sessions."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from typing import Any

from taskquorum.client.base import ClientBase
from taskquorum.common.protocol import LIST_LIMIT_MAX
from taskquorum.common.session_items import SessionItems, item_count, read_items
from taskquorum.common.urls import segment


class SessionCalls(ClientBase):
    """Methods that read and delete sessions (docs/guides/conversations.md). A session is changed only by its turns."""

    async def session(self, session_id: str) -> Mapping[str, Any]:
        """Returns a session with its `state`, its `item_count`, and the id of its `current_turn`, which is None while it is idle.

        Raises:
            NotFoundError: The session has had no turn, or has been deleted.
        """
        return await self._read_session(f"/sessions/{segment(session_id)}", {})

    async def session_items(
        self, session_id: str, *, last: int | None = None, after: int = 0, before: int | None = None
    ) -> SessionItems:
        """Returns a session's items as a list, oldest first.

        Args:
            session_id: The session's name.
            last: Return at most this many of the newest items.
            after: Return only the items that follow this number, such as the `last_number` of an earlier list.
            before: Return only the items that precede this number, such as the `first_number` of an earlier list. `last` then
                counts back from there.

        Raises:
            NotFoundError: The session has had no turn, or has been deleted.
        """
        path = f"/sessions/{segment(session_id)}/items"
        last = None if last is None else item_count(last, "last")
        before = None if before is None else item_count(before, "before")
        return await read_items(lambda query: self._read_session(path, query), last, item_count(after, "after"), before)

    async def sessions(self) -> AsyncIterator[Mapping[str, Any]]:
        """Yields all sessions in the order of their names, without their states. Pages are requested as they are needed."""
        params = {"limit": str(LIST_LIMIT_MAX)} | self._tenant_params(None)
        while True:
            body = (await self.link.call("GET", "/sessions", params=params)).body
            for item in body["items"]:
                yield item
            if body["next_cursor"] is None:
                return
            params["cursor"] = body["next_cursor"]

    async def delete_session(self, session_id: str) -> None:
        """Deletes a session with its state and items, and its turns with their steps and children.

        Raises:
            NotFoundError: The session does not exist.
            ConflictError: A turn has not finished, or an unfinished task needs the result of one.
        """
        path = f"/sessions/{segment(session_id)}"
        await self.link.call("DELETE", path, params=self._tenant_params(None))

    async def _read_session(self, path: str, query: dict[str, str]) -> Mapping[str, Any]:
        answer = await self.link.call("GET", path, params=query | self._tenant_params(None))
        body: Mapping[str, Any] = await self._loaded(answer, answer.body)
        return body
