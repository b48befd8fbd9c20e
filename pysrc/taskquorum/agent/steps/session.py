"""Defines `Session`, through which a turn reads and changes its conversation."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar, overload

from taskquorum.agent.attempt.session_changes import SessionChanges
from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.replay.call import Work, skippable
from taskquorum.agent.runtime.callers import call_on
from taskquorum.agent.steps import entries
from taskquorum.agent.steps.session_reads import SessionReads
from taskquorum.agent.steps.session_window import Window, shorten_turn
from taskquorum.common import value_losses
from taskquorum.common.json_values import decode, encode_bounded
from taskquorum.common.protocol import JSON_DEPTH_MAX, OFFLOADED_BYTES_MAX, TURN_ITEMS_MAX
from taskquorum.common.session_items import SessionItems, item_count

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

T = TypeVar("T")

_ENCLOSING_LEVELS: Final = 6
"""The number of JSON nesting levels that the SDK adds around a session's value. They count toward the limit on depth."""
_HISTORY_NOTE: Final = "history_version"
"""The journal note that marks a read by `read_history`. It is not part of the result, so an older SDK can replay the read."""
_NOT_A_TURN: Final = (
    "the task is not a turn of a session. Submit it with Task(..., session=NAME). A child task has no session, so pass it the "
    "items that it needs."
)


class Session:
    """The session of which the task is a turn (see docs/guides/conversations.md).

    Reads are recorded as steps. Changes are committed together with the turn's result, so a turn that fails changes nothing.
    `bool(ctx.session)` is False if the task is not a turn.
    """

    def __init__(self, state: AttemptState, current_task: Callable[[], object | None]) -> None:
        self._attempt = state
        self._current_task = current_task
        self._reads = SessionReads(state)

    def __bool__(self) -> bool:
        return self.id is not None

    @property
    def id(self) -> str | None:
        """The session's name, or None if the task is not a turn. A fork of a turn gets the original's session name."""
        assignment = self._attempt.assignment
        name: str | None = assignment.get("session") or assignment.get("forked_session")
        return name

    # ---- reading ----------------------------------------------------------------------------------

    @overload
    def items(
        self,
        last: int | None = None,
        *,
        starts_at: Callable[[Any], bool] | None = None,
        returns: type[T],
        with_changes: bool = False,
        copy: bool = True,
    ) -> Coroutine[Any, Any, T]: ...

    @overload
    def items(
        self,
        last: int | None = None,
        *,
        starts_at: Callable[[Any], bool] | None = None,
        with_changes: bool = False,
        copy: bool = True,
    ) -> Coroutine[Any, Any, list[Any]]: ...

    def items(
        self,
        last: int | None = None,
        *,
        starts_at: Callable[[Any], bool] | None = None,
        returns: Any = None,
        with_changes: bool = False,
        copy: bool = True,
    ) -> Any:
        """Returns the items that the session had before this turn, oldest first.

        Args:
            last: The number of newest items to return. Without it, every turn copies the whole conversation into its journal.
            starts_at: A function that takes an item as JSON and returns whether the list may start there, as at a user's prompt.
                The list starts at the first such item among the `last` newest. If they have none, it extends back to the nearest
                one, and is empty if the 1,000 items before them have none either. A session with fewer than `last` items is
                returned whole.
            returns: The type to convert the list to, such as `list[Message]`.
            with_changes: Whether the list includes the changes that this turn has made so far.
            copy: Whether the journal gets a copy of the items. With False, it gets only their numbers and a digest. A fork or
                an exported history of the turn then works only while the session still has those items.

        Raises:
            TaskFailed: The task is not a turn. The code is `no_session`.
        """
        window = Window(self._changes(with_changes), last, starts_at)
        convert = entries.converter_for(returns)

        async def read() -> Any:
            return list(await window.read(self._reads.newest))

        async def choose() -> tuple[SessionItems, None]:
            return await window.read(self._reads.newest), None

        def finish(stored: list[Any], _: object) -> Any:
            items = window.select(stored)
            return items if convert is None else convert(items, "items")

        match = {"last": window.stored_count}
        return self._recorded("items", match, read, finish) if copy else self._reads.record_range(match, choose, finish)

    @overload
    def state(self, *, returns: type[T], with_changes: bool = False) -> Coroutine[Any, Any, T | None]: ...

    @overload
    def state(self, *, with_changes: bool = False) -> Coroutine[Any, Any, Any]: ...

    def state(self, *, returns: Any = None, with_changes: bool = False) -> Any:
        """Returns the state that the session had before this turn. It is None until a turn sets it.

        Args:
            returns: The type to convert the state to, unless it is None.
            with_changes: Whether to return the state that this turn has set, if it has set one.

        Raises:
            TaskFailed: The task is not a turn. The code is `no_session`.
        """
        changes = self._changes(with_changes)
        convert = entries.converter_for(returns)

        async def read() -> Any:
            return (await self._reads.session())["state"]

        def finish(earlier: Any, what: str) -> Any:
            state = earlier if changes.state is None else decode(changes.state)
            return state if convert is None or state is None else convert(state, "state")

        return self._recorded("state", None, read, finish)

    def _changes(self, are_wanted: bool) -> SessionChanges:
        self._check_is_turn()
        with self._attempt.lock:
            changes = self._attempt.session_changes
            return changes.copy() if are_wanted and changes is not None else SessionChanges()

    def _recorded(self, name: str, match: Any, read: Callable[[], Awaitable[Any]], finish: Callable[[Any, str], Any]) -> Any:
        call = entries.draw(
            self._attempt, "step", f"ctx.session.{name}", None, None, match, Work(read, only_reads=True), is_constant=True
        )
        return entries.perform_one(self._attempt, call, finish)

    # ---- changing ---------------------------------------------------------------------------------

    def append(self, *items: Any) -> None:
        """Adds items to the end of the session. Do not await this method or the other changes, and do not call them in a step.

        Args:
            *items: JSON values of up to 64 MiB each. A turn can add at most 1,000.

        Raises:
            NotJsonError: An item cannot be stored as JSON.
            TaskFailed: The turn has added too many items. The code is `session_too_large`.
        """
        changes = self._editable("append")
        encoded = [self._encoded(item, "an item of the session") for item in items]
        with self._attempt.lock:
            if (count := len(changes.appended) + len(encoded)) > TURN_ITEMS_MAX:
                reason = f"a turn can append at most {TURN_ITEMS_MAX} items, and this one would append {count}"
                raise TaskFailed("session_too_large", f"{reason}. Put several values into one item.", retryable=False)
            changes.appended += encoded

    def set_state(self, state: Any) -> None:
        """Replaces the session's state with a JSON value of up to 64 MiB. Raises NotJsonError for any other value."""
        self._editable("set_state").state = self._encoded(state, "the state of the session")

    def keep(self, last: int) -> None:
        """Removes all items except the `last` newest ones, counting those that this turn has appended so far."""
        changes = self._editable("keep")
        count = item_count(last, "last")
        with self._attempt.lock:
            changes.keep(count)

    def drop_last(self, count: int = 1) -> None:
        """Removes the `count` newest items, for example to replace a reply."""
        changes = self._editable("drop_last")
        count = item_count(count, "count")
        with self._attempt.lock:
            changes.drop(count)

    def _editable(self, method: str) -> SessionChanges:
        attempt = self._attempt
        self._check_is_turn()
        if (place := self._skipped_place()) is not None:
            reason = f"ctx.session.{method} was called {place}. Return the value, and call {method} in the task function."
            error = TaskFailed("session_in_step", reason, retryable=False)
            # Also end the attempt directly, because a framework may swallow the exception.
            call_on(attempt.requests.loop, attempt.ensure_replay().end, error)
            raise error
        with attempt.lock:
            attempt.session_changes = attempt.session_changes or SessionChanges()
            return attempt.session_changes

    def _skipped_place(self) -> str | None:
        """Returns a phrase for an error message, such as "inside a step", if a replay might skip the calling code and so lose its
        change to the session. Returns None otherwise.
        """
        if self._attempt.step is not None:
            return "inside a step, which a replay skips"
        if skippable.get() is not None:
            return "inside a node of a graph, which a replay skips"
        if self._current_task() is None:
            return "in a thread without the task's context, so it may be inside a step, which a replay skips"
        return None

    def _encoded(self, value: Any, title: str) -> bytes:
        raw = encode_bounded(value, "session", OFFLOADED_BYTES_MAX)
        if raw.count(b"[") + raw.count(b"{") > JSON_DEPTH_MAX - _ENCLOSING_LEVELS:
            encode_bounded(functools.reduce(lambda inner, _: [inner], range(_ENCLOSING_LEVELS), value), "session", 2 * len(raw))
        if loss := value_losses.of_json(value, raw, title):
            self._attempt.warnings.warn(value_losses.CODE, loss)
        return raw

    def _check_is_turn(self) -> None:
        if not self:
            raise TaskFailed("no_session", _NOT_A_TURN, retryable=False)


@dataclass(frozen=True)
class ModelHistory:
    """The items that an adapter gives to a model."""

    items: list[Any]
    is_legacy: bool
    """Whether an older SDK recorded the read. The run must then build its requests as that SDK did, or its replay may diverge."""


def read_history(
    session: Session,
    last: int | None,
    *,
    is_prompt: Callable[[Any], bool],
    group_starts: Callable[[list[Any]], Iterable[int]],
    with_changes: bool,
) -> Awaitable[ModelHistory]:
    """Reads at most `last` items, starting at a prompt. A longer turn is cut at a position that `group_starts` returns for it."""
    attempt = session._attempt
    window = Window(session._changes(with_changes), last, is_prompt)

    async def read() -> Any:
        return list(await window.read(session._reads.newest))

    match = {"last": window.stored_count}
    call = entries.draw(attempt, "step", "ctx.session.items", None, None, match, Work(read, only_reads=True), is_constant=True)
    call.extra_notes[_HISTORY_NOTE] = 1

    def finish(stored: list[Any], _: object) -> ModelHistory:
        entry = attempt.ensure_replay().ledger.history.entries.get(call.id) if call.id else None
        is_legacy = entry is not None and _HISTORY_NOTE not in entry.notes
        items = window.select(stored)
        if last is not None and len(items) > last:
            items = [] if is_legacy else shorten_turn(items, last, group_starts(items))
        return ModelHistory(items, is_legacy)

    reading: Awaitable[ModelHistory] = entries.perform_one(attempt, call, finish)
    return reading
