"""Makes the reads and writes of an Agents SDK session steps, and repeats the writes that a new session object lacks."""

from __future__ import annotations

import asyncio
import functools
import hashlib
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

from agents import Session

from taskquorum import Context

_WRITES: Final = ("add_items", "pop_item", "clear_session", "run_compaction")


class RecordedSession:
    """Wraps a session for one run.

    Each write records a digest of the conversation before it. A replay repeats the write only if it finds that same conversation.
    A session in memory is therefore filled again, and a session in a database does not get a message twice.
    """

    def __init__(self, ctx: Context, run_id: Awaitable[str], session: Session) -> None:
        self._ctx, self._run_id, self._session = ctx, run_id, session

    @property  # type: ignore[misc]
    def __class__(self) -> type[Session]:  # type: ignore[override]
        return type(self._session)

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._session, name)
        if name != "get_items" and name not in _WRITES:
            return method

        @functools.wraps(method)
        async def recorded(*arguments: Any, **keywords: Any) -> Any:
            key = await asyncio.shield(self._run_id)
            if name not in _WRITES:
                return await self._ctx.step(f"session.{name}", method, *arguments, kwargs=keywords, key=key, match=None)
            # A session that takes the run's context may use it to choose the conversation.
            scope = {"wrapper": keywords["wrapper"]} if "wrapper" in keywords and name != "run_compaction" else {}
            return await self._write(name, key, functools.partial(method, *arguments, **keywords), scope)

        return recorded

    async def _write(self, name: str, key: str, write: Callable[[], Awaitable[Any]], scope: dict[str, Any]) -> Any:
        session, has_run = self._session, False

        async def run() -> dict[str, Any]:
            nonlocal has_run
            has_run, before = True, _digest(await session.get_items(**scope))
            record = {"before": before, "result": await write()}
            if name == "run_compaction" and _digest(compacted := await session.get_items()) != before:
                record["items"] = compacted
            return record

        record = await self._ctx.step(f"session.{name}", run, key=key, match=None)
        if not isinstance(record, dict) or "before" not in record:  # An earlier release has recorded only the result.
            record = {"before": None, "result": record}
        if has_run:
            return record["result"]
        if _digest(items := await session.get_items(**scope)) != record["before"]:
            if not items and name == "add_items":
                self._ctx.warn_of_lost_state(
                    "the run's session is empty in the replay, and its earlier messages cannot be restored. Use a session that "
                    "all agents share, or create it inside the task function."
                )
        elif name != "run_compaction":
            await write()
        elif "items" in record:  # Compacting again would be another paid request with another result.
            await session.clear_session()
            await session.add_items(record["items"])
        return record["result"]


def _digest(items: list[Any]) -> str:
    bare = [{name: value for name, value in dict(item).items() if name != "id"} for item in items]  # A store may assign ids.
    return hashlib.sha256(json.dumps(bare, sort_keys=True, default=str).encode()).hexdigest()[:16]
