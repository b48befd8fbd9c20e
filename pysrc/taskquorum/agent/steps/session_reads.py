"""Sends a turn's requests for its session, and records a read of items without copying them into the journal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.attempt.requests import for_attempt
from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.replay.call import Work
from taskquorum.agent.replay.journal import for_function
from taskquorum.agent.runtime.callers import await_from
from taskquorum.agent.steps import entries
from taskquorum.common import session_ranges
from taskquorum.common.offloading import load
from taskquorum.common.session_items import SessionItems, read_items
from taskquorum.common.session_ranges import ItemRange
from taskquorum.common.urls import segment
from taskquorum.errors import NotFoundError

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

_FORKED: Final = "a fork cannot read its session, except by replaying a read that the turn has recorded. Fork from a later step."


class SessionReads:
    """The reads of one turn. Only `record_range` makes a durable call, so use the other methods inside a step."""

    def __init__(self, attempt: AttemptState) -> None:
        self._attempt = attempt

    async def get(self, path: str, query: Mapping[str, str]) -> Mapping[str, Any]:
        """Returns the response of any GET route, with the values that were moved into blobs.

        It may be as old as the attempt's delivery, because a turn's session and the earlier turns cannot change while it runs.
        """
        attempt = self._attempt

        async def get() -> Mapping[str, Any]:
            stored = await attempt.requests.request("GET", path, None, query, attempt.assignment.get("revision", 0))
            body: Mapping[str, Any] = await load(attempt.blobs, stored)
            return body

        return await await_from(attempt.requests.loop, for_attempt(attempt, get))

    async def session(self) -> Mapping[str, Any]:
        return await self.get(f"/sessions/{segment(self._own_name())}", {"tenant": self._attempt.tenant})

    async def newest(self, last: int | None, before: int | None = None) -> SessionItems:
        return await self._items(self._own_name(), last, 0, before)

    def record_range(
        self, match: Any, choose: Callable[[], Awaitable[tuple[SessionItems, Any]]], finish: Callable[[list[Any], Any], Any]
    ) -> Any:
        """Records the numbers of the items that `choose` returns, and the value beside them. Returns the result of `finish`.

        A replay reads the items again, which works because they cannot change during a turn.
        """
        attempt = self._attempt
        chosen: dict[str, list[Any]] = {}

        async def describe() -> ItemRange:
            items, detail = await choose()
            described = session_ranges.range_of(items, detail)
            chosen[described["digest"]] = list(items)
            return described

        call = entries.draw(
            attempt, "step", session_ranges.STEP_NAME, None, None, match, Work(describe, only_reads=True), is_constant=True
        )

        async def resolve() -> tuple[list[Any], Any]:
            (outcome,) = await entries.outcomes(attempt, [call])
            recorded: ItemRange = entries.value_of(outcome, None)
            items = chosen.pop(recorded["digest"], None)
            if items is None:
                items = await self._restore(recorded)
            return items, recorded["detail"]

        return entries.perform(attempt, [call], resolve, lambda found: finish(*found))

    async def _restore(self, recorded: ItemRange) -> list[Any]:
        """Returns a range's items in a replay. An error ends the attempt, because the recorded run did not get that error."""
        if session_ranges.is_empty(recorded):
            return []
        replay = self._attempt.ensure_replay()
        with replay.holding_outcomes():
            try:
                return await replay.execution.spawn(self._read_again(recorded))
            except Exception as error:
                replay.end(for_function(error))
                raise replay.ledger.interruption() from error

    async def _read_again(self, recorded: ItemRange) -> list[Any]:
        assignment = self._attempt.assignment
        name = assignment.get("session") or assignment["forked_session"]
        try:
            items = list(await self._items(name, None, recorded["after"], recorded["before"]))
        except NotFoundError:
            items = []
        if session_ranges.digest_of(items) != recorded["digest"]:
            reason = f"the replay needs {session_ranges.describe_change(recorded)}"
            raise TaskFailed("session_changed", f"{reason}. Submit a new turn instead.", retryable=False)
        return items

    async def _items(self, name: str, last: int | None, after: int, before: int | None) -> SessionItems:
        path = f"/sessions/{segment(name)}/items"
        return await read_items(lambda query: self.get(path, {**query, "tenant": self._attempt.tenant}), last, after, before)

    def _own_name(self) -> str:
        if "session" not in self._attempt.assignment:
            raise TaskFailed("no_session", _FORKED, retryable=False)
        return str(self._attempt.assignment["session"])
