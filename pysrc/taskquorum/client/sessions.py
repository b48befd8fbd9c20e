"""The methods of `AsyncClient` for sessions."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Literal, cast

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.common.ids import uuid7
from taskquorum.common.protocol import FORCED_DELETE_WAIT_MS, LIST_LIMIT_MAX
from taskquorum.common.session_items import SessionItems, item_count, read_items
from taskquorum.common.urls import segment
from taskquorum.errors import NotFoundError


class SessionCalls(ClientBase):
    """Methods that read, change and delete sessions (docs/guides/conversations.md)."""

    async def session(self, session_id: str) -> responses.SessionShown:
        """Returns a session with its `state`, its `item_count`, and the id of its `current_turn`, which is None while it is idle.

        Raises:
            NotFoundError: The session does not exist.
        """
        return cast("responses.SessionShown", await self._read_session(f"/sessions/{segment(session_id)}", {}))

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
            NotFoundError: The session does not exist.
        """
        path = f"/sessions/{segment(session_id)}/items"
        last = None if last is None else item_count(last, "last")
        before = None if before is None else item_count(before, "before")
        return await read_items(lambda query: self._read_session(path, query), last, item_count(after, "after"), before)

    async def wait_for_session(self, session_id: str, after: int, *, wait_s: float = 20.0) -> responses.SessionShown | None:
        """Waits until a session changes, and returns it. Returns None if it does not exist.

        Args:
            session_id: The session's name.
            after: The `revision` that the caller has seen, or 0 for a session that does not exist yet.
            wait_s: The longest wait. After it, the session is returned unchanged.
        """
        path = f"/sessions/{segment(session_id)}"
        query = {"after": str(item_count(after, "after"))}
        deadline = time.monotonic() + wait_s
        is_first = True
        while True:
            wait_ms = int(min(self.link.wait_ms_max, max(0, (deadline - time.monotonic()) * 1000)))
            try:
                async with self.link.long_polls.turn(wait_ms, is_first=is_first) as held_ms:
                    session = await self._read_session(path, query | {"wait_ms": str(held_ms)}, held_ms)
            except NotFoundError:
                session = None
            revision = 0 if session is None else session["revision"]
            if revision != after or time.monotonic() >= deadline:
                return cast("responses.SessionShown | None", session)
            is_first = False

    async def update_session(
        self,
        session_id: str,
        *,
        append: Sequence[Any] = (),
        state: Any = ...,
        drop_last: int = 0,
        keep_last: int | None = None,
        title: str | None = None,
        create: bool = True,
        idempotency_key: str | None = None,
    ) -> responses.SessionWritten:
        """Changes a session without a turn. Items that arrive during a turn are held, and follow that turn's own.

        Args:
            session_id: The session's name.
            append: The items to add, after `drop_last` and `keep_last` have been applied.
            state: The new state. Leave it out to keep the state.
            drop_last: The number of newest items to remove.
            keep_last: Remove all but this many of the newest items.
            title: The new title. An empty one removes the title.
            create: Whether to create a session that does not exist.
            idempotency_key: Sending the same update again with this key changes nothing.

        Returns:
            A dict with the session's new `revision`, and `held`, which is true if the items wait for a turn. It also has
            `deleted` if the key belongs to an update whose session has since been deleted. Nothing is stored then.

        Raises:
            ConflictError: A running turn prevents the change, or the session is being deleted.
            NotFoundError: The session does not exist, and `create` is false.
        """
        if isinstance(append, str | bytes | Mapping):
            raise TypeError(f"append must be a list of items, got {type(append).__name__}. Write append=[item].")
        given = {"append": list(append), "drop_last": drop_last, "keep_last": keep_last, "title": title, "create": create}
        body = {name: value for name, value in given.items() if value is not None}
        if state is not ...:
            body["state"] = state
        path = f"/sessions/{segment(session_id)}/updates"
        headers = {"Idempotency-Key": idempotency_key or uuid7()}
        answer = await self.link.call("POST", path, json=body, params=self._tenant_params(None), headers=headers, safe=True)
        written: responses.SessionWritten = answer.body
        return written

    async def sessions(
        self, *, prefix: str = "", order: Literal["name", "used"] = "name"
    ) -> AsyncIterator[responses.SessionShown]:
        """Yields sessions without their states. Pages are requested as they are needed.

        Args:
            prefix: Selects the names that start with this, such as `"ann/"`.
            order: With `used`, the most recently used session comes first. At most 10,000 may then match.
        """
        if not isinstance(prefix, str):  # Ignoring None would return the sessions of all users.
            raise TypeError(f"prefix must be a string, got {prefix!r:.100}")
        params = {"limit": str(LIST_LIMIT_MAX)} | self._tenant_params(None)
        if prefix:
            params["prefix"] = prefix
        if order != "name":
            params["order"] = order
        while True:
            body = (await self.link.call("GET", "/sessions", params=params)).body
            for item in body["items"]:
                yield item
            if body["next_cursor"] is None:
                return
            params["cursor"] = body["next_cursor"]

    async def delete_session(self, session_id: str, *, force: bool = False) -> None:
        """Deletes a session with its state and items, and its turns with their steps and children.

        Args:
            session_id: The session's name.
            force: Kill unfinished turns, and delete the turns' forks too. If their agents take more than 20 seconds to stop,
                the call returns and the deletion continues in the background.

        Raises:
            NotFoundError: The session does not exist.
            ConflictError: A turn has not finished, or an unfinished task needs the result of one.
        """
        path = f"/sessions/{segment(session_id)}"
        params = self._tenant_params(None)
        wait_ms = min(FORCED_DELETE_WAIT_MS, self.link.wait_ms_max) if force else 0
        if force:
            params |= {"force": "true", "wait_ms": str(wait_ms)}
        await self.link.call("DELETE", path, params=params, wait_ms=wait_ms)

    async def _read_session(self, path: str, query: dict[str, str], wait_ms: int = 0) -> Mapping[str, Any]:
        answer = await self.link.call("GET", path, params=query | self._tenant_params(None), wait_ms=wait_ms)
        body: Mapping[str, Any] = await self._loaded(answer, answer.body)
        return body
