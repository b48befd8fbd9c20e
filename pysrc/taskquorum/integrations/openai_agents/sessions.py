"""Makes the reads and writes of an Agents SDK session steps, and repeats the writes that a new session object lacks."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import json
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, Final

from agents import Session

from taskquorum import Context, StateLog, TaskFailed
from taskquorum.agent.for_adapters import caution, end_attempt, is_fully_strict, noted

_WRITES: Final = ("add_items", "pop_item", "clear_session", "run_compaction")
_COMPACTION_FIELDS: Final = frozenset({"_response_id", "_deferred_response_id", "_last_unstored_response_id"})
"""The attributes from which the SDK's compacting session builds its next request."""
_LOG: Final = "openai-agents.session-writes"
"""The state log of the writes that steps have made to sessions in memory."""
_ADVICE: Final = "Use a session that all agents share, or a SQLiteSession in memory that the task uses only outside steps."


class RecordedSession:
    """Wraps a session for one run.

    A replay repeats a write only for a SQLite session in memory that has not had it. Any other session may be shared, so
    repeating a write could duplicate a message, or bring back one that was deleted. If the session lacks messages after a replay,
    the task fails before a model gets that history.
    """

    def __init__(self, ctx: Context, run_id: Awaitable[str], session: Session) -> None:
        self._ctx = ctx
        self._run_id = run_id
        self._session = session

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
            request = noted(arguments, keywords.get("limit")) if name == "get_items" else noted()
            gaps = _Gaps(self._ctx, self._session, await self._ctx.state_log(_LOG))
            if name not in _WRITES:
                read = gaps.refusing(method)
                return await self._ctx.step(f"session.{name}", read, *arguments, kwargs=keywords, key=key, match=request)
            # A session that takes the run's context may use it to choose the conversation.
            scope = {"wrapper": keywords["wrapper"]} if "wrapper" in keywords and name != "run_compaction" else {}
            added = (arguments or [keywords.get("items")])[0] if name == "add_items" else None
            write = _Write(self._ctx, self._session, name, functools.partial(method, *arguments, **keywords), scope, added)
            return await write.finish(await self._ctx.step(f"session.{name}", write.run, key=key, match=request), gaps)

        return recorded


class _Memory:
    """The ids of the writes that a session in memory has had, and a lock that keeps those of parallel runs in order."""

    def __init__(self) -> None:
        self.writes: set[str] = set()
        self._loop = asyncio.get_running_loop()
        self._lock = asyncio.Lock()

    @classmethod
    def of(cls, session: Any) -> _Memory | None:
        while hasattr(session, "underlying_session"):
            session = session.underlying_session
        is_in_memory = str(getattr(session, "db_path", "")) == ":memory:"
        return vars(session).setdefault("_taskquorum_memory", cls()) if is_in_memory else None

    def lock(self) -> asyncio.Lock:
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._loop = loop
            self._lock = asyncio.Lock()
        return self._lock


class _Gaps:
    """Tracks whether a session lacks messages that an earlier attempt has written to it."""

    def __init__(self, ctx: Context, session: Session, log: StateLog) -> None:
        self._ctx = ctx
        self._id = ""
        with contextlib.suppress(AttributeError, ValueError):  # OpenAI's own session has no id before its first request.
            self._id = session.session_id
        self._memory = _Memory.of(session)
        self._log = log

    async def note_write_in_step(self, write_id: str) -> None:
        """Records a write to a session in memory that a replay skips together with its step."""
        reason = "a tool or another step has written to a session in memory, and a replay skips that step"
        caution(self._ctx, "change_lost", f"{reason}. {_ADVICE}")
        self._log.append({"session": self._id, "write": write_id})
        await self._log.save()

    def note_missing_messages(self) -> None:
        self._log.shared[self._id] = True
        # A later step of the task may have deleted the conversation, so the task fails only if a model would get it.
        caution(self._ctx, "change_lost", f"the run's session lacks earlier messages in the replay. {_ADVICE}")

    def refusing(self, read: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        """Returns a function that ends the attempt instead of reading an incomplete session. A recorded read never calls it."""

        @functools.wraps(read)
        async def checked(*arguments: Any, **keywords: Any) -> Any:
            is_incomplete = self._id in self._log.shared or self._lacks_write_of_step()
            if is_incomplete and is_fully_strict(self._ctx):
                reason = f"the session {self._id!r} lacks messages that the task wrote before it was replayed"
                remedy = f"{_ADVICE} Give each new conversation its own id. Then submit the task again."
                raise end_attempt(self._ctx, TaskFailed("change_lost", f"{reason}. {remedy}", retryable=False))
            return await read(*arguments, **keywords)

        return checked

    def _lacks_write_of_step(self) -> bool:
        write_ids = {entry["write"] for entry in self._log.earlier if entry["session"] == self._id}
        return self._memory is not None and not write_ids <= self._memory.writes


class _Write:
    """One call of a method that changes a session. `added` holds the items of `add_items`."""

    def __init__(
        self, ctx: Context, session: Session, name: str, call: Callable[[], Awaitable[Any]], scope: dict[str, Any], added: Any
    ) -> None:
        self._ctx = ctx
        self._session = session
        self._call = call
        self._added = added
        self._read = functools.partial(session.get_items, **scope)
        self._memory = _Memory.of(session)
        self._compacts = name == "run_compaction"
        self._has_run = False

    async def run(self) -> dict[str, Any]:
        async with contextlib.nullcontext() if self._memory is None else self._memory.lock():
            self._has_run, items, added = True, await self._read(), self._added
            record: dict[str, Any] = {"id": uuid.uuid4().hex[:16], "result": None}
            if added and self._memory is None and self._ctx.attempt > 1 and _digest(items[-len(added) :]) == _digest(added):
                return record | {"before": None}  # An earlier attempt has made the write, but did not live to record it.
            record |= {"before": _digest(items), "count": len(items), "result": await self._call()}
            if self._compacts:
                record["fields"] = {name: one for name, one in vars(self._session).items() if name in _COMPACTION_FIELDS}
            if self._memory is not None:
                self._memory.writes.add(record["id"])
                if self._compacts and (compacted := await self._read()) != items:
                    record["items"] = compacted
            return record

    async def finish(self, record: Any, gaps: _Gaps) -> Any:
        if not isinstance(record, dict) or "before" not in record:  # An earlier release has recorded only the result.
            record = {"before": None, "result": record}
        if not self._has_run and not await self._restore(record):
            gaps.note_missing_messages()
        is_in_step = self._ctx.step_position is not None
        if self._memory is not None and is_in_step and "id" in record:
            await gaps.note_write_in_step(record["id"])
        return record["result"]

    async def _restore(self, record: dict[str, Any]) -> bool:
        """Repeats the write if that is safe. Returns False if the session seems to lack messages."""
        is_whole = True
        memory = self._memory
        if memory is None or "id" not in record:
            is_whole = not self._added or (bool(items := await self._read()) and _digest(items) != record["before"])
        elif record["id"] not in memory.writes:
            async with memory.lock():
                memory.writes.add(record["id"])
                is_whole = len(await self._read()) == record.get("count")
                if not self._compacts:
                    await self._call()
                elif "items" in record:  # Compacting again would be another paid request with another result.
                    await self._session.clear_session()
                    await self._session.add_items(record["items"])
        for name in record.get("fields", {}).keys() & _COMPACTION_FIELDS:
            setattr(self._session, name, record["fields"][name])
        return is_whole


def _digest(items: list[Any]) -> str:
    bare = [{name: value for name, value in dict(item).items() if name != "id"} for item in items]  # A store may assign ids.
    return hashlib.sha256(json.dumps(bare, sort_keys=True, default=str).encode()).hexdigest()[:16]
