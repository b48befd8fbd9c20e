"""Runs a long `ctx.gather` as a *map*: one journal entry, whose children the cluster creates in windows.

The entry notes a digest of its list. If a replay has another list, a further entry *continues* the map, and only the new items
run (recorded_maps.py). The results stay with the children (map_results.py).
"""

from __future__ import annotations

import functools
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Generator, Mapping
from typing import TYPE_CHECKING, Any, Final

import orjson

from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.replay.call import DurableCall, Outcome, new_call
from taskquorum.agent.replay.history import Entry, StepId
from taskquorum.agent.runtime.callers import running_loop
from taskquorum.agent.runtime.persistence import persist
from taskquorum.agent.steps import entries, key_reads, map_results, recorded_maps
from taskquorum.agent.steps.map_list import MapList
from taskquorum.agent.steps.map_results import Results
from taskquorum.agent.steps.recorded_maps import NAME
from taskquorum.common.json_values import decode
from taskquorum.common.offloading import offload_tasks
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX, SAFE_DEFAULTS_VERSION

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

ITEMS_MIN: Final = 1_001
"""A shorter list has an entry for each child, unless it was longer in an earlier run."""


class Map:
    """One long `ctx.gather`. `one_by_one` makes the same call with an entry for each child, or refuses it."""

    def __init__(self, state: AttemptState, items: MapList, key: Any, *, cancels_children: bool) -> None:
        self._state = state
        self._list = items
        self._key = key
        self._cancels_children = cancels_children

    def perform(self, one_by_one: Callable[[], Any], finish: Callable[[Results], Any]) -> Any:
        """Works like `entries.perform`. Each call is drawn in the caller, so that a replay finds it in the same branch."""
        state = self._state
        calls = self._calls(one_by_one, finish)
        if (loop := running_loop()) is None:
            return _blocking(calls)
        if loop is not state.ensure_replay().loop:
            return _awaiting(calls)
        return entries.perform(state, [], lambda: _awaiting(calls), _same, about=DurableCall("child", NAME, ""))

    def _calls(self, one_by_one: Callable[[], Any], finish: Callable[[Results], Any]) -> Generator[Any, Any, Any]:
        """Yields what `entries.perform` returns, and gets its result."""
        state = self._state
        if not (yield entries.perform(state, [], self._prepare, _same)):
            return (yield one_by_one())
        recorded = recorded_maps.with_items(state, self._list, self._key)
        if recorded_maps.has_own_entries(state, self._list, recorded):
            return (yield one_by_one())
        key_reads.record_before_children(state)
        fingerprint = self._list.digest if recorded is None else recorded.notes.get("fingerprint")
        first = call = self._draw(self._key, fingerprint, None)
        rounds = 0
        while True:
            rounds += 1
            found = yield entries.perform(state, [call], functools.partial(self._results, first, call, rounds), _same)
            if isinstance(found, Outcome):
                return entries.value_of(found, None)
            if found is not None:
                return finish(found)
            call = self._draw(self._key_after(first, rounds), first.fingerprint, first.id)

    def _key_after(self, first: DurableCall, rounds: int) -> str:
        """Returns the key of the entry that continues a map with `rounds` entries."""
        assert first.id is not None
        return f"{self._key}#{first.id.n}+{rounds}"

    async def _prepare(self) -> bool:
        """Marks the items. Returns False instead if the call must have an entry for each child."""
        state = self._state
        has_map = bool(recorded_maps.unclaimed(state))
        if has_map and not state.has_maps:
            reason = "the results of a ctx.gather with more than 1,000 children are not part of the task's history"
            raise TaskFailed("history_incomplete", f"{reason}. Test the replay with a shorter list.", retryable=False)
        is_supported = state.has_maps and state.requests.machine_version >= SAFE_DEFAULTS_VERSION
        if not (has_map or is_supported):
            return False
        replay = state.ensure_replay()
        with replay.holding_outcomes():
            await replay.execution.spawn(self._list.add_marks())
        return True

    def _draw(self, key: Any, fingerprint: str | None, continues: StepId | None) -> DurableCall:
        call = entries.draw(self._state, "child", NAME, key, None, None, is_constant=True)
        call.fingerprint = fingerprint
        call.cancels_child = self._cancels_children
        call.extra_notes |= {"items": self._list.digest, "sample": self._list.sample, "version": self._state.version}
        call.request = {"pages": functools.partial(self._pages, continues)}
        return call

    async def _pages(self, continues: StepId | None) -> AsyncIterator[dict[str, Any]]:
        fields = {"size": len(self._list)} | ({} if continues is None else {"continues": continues.to_wire()})
        for first, end in self._list.pages():
            text = self._list.json(first, end)
            page: Mapping[str, Any] = {"tasks": orjson.Fragment(text)}
            if len(text) > PAYLOAD_BYTES_MAX:
                page = await persist(
                    self._state.hold, functools.partial(offload_tasks, self._state.blobs, {"tasks": decode(text)})
                )
            yield {**fields, **page, "first": first, "marks": b64encode(self._list.marks(first, end)).decode()}

    async def _results(self, first: DurableCall, call: DurableCall, rounds: int) -> Results | Outcome | None:
        """Waits for an entry. Returns its outcome if the call was refused, and None if another entry must continue it."""
        replay = self._state.ensure_replay()
        [outcome] = await entries.outcomes(self._state, [call])
        call.request = {}
        entry = replay.history.entries.get(call.id) if call.id else None
        if outcome.exception is not None or entry is None or not entry.map_size:
            return outcome
        next_call = new_call("child", NAME, self._key_after(first, rounds), call.outer)
        if StepId(NAME, next_call.key, 0) in replay.history.entries:
            return None
        if entry.notes.get("items") != self._list.digest:
            self._check_change(entry, rounds)
            return None
        return await entries.fetched(self._state, map_results.read(self._state, outcome, self._list))

    def _check_change(self, entry: Entry, rounds: int) -> None:
        """Refuses a list that seems to differ in every run, because each replay would pay for it again."""
        replay = self._state.ensure_replay()
        has_new_length = entry.map_size != len(self._list) and rounds == 1
        if not (recorded_maps.is_outdated(self._state, entry) or has_new_length):
            replay.refuse(
                "step_changed",
                "the children of ctx.gather differ from the recorded ones, although the task has the same data and version. "
                "Compute times, random values and listings in a step, or give the changed agent a new version=. Then retry the "
                "task.",
            )
            raise replay.ledger.interruption()


def _same(value: Any) -> Any:
    return value


def _blocking(calls: Generator[Any, Any, Any]) -> Any:
    result = None
    while True:
        try:
            result = calls.send(result)
        except StopIteration as end:
            return end.value


async def _awaiting(calls: Generator[Any, Any, Any]) -> Any:
    result = None
    while True:
        try:
            call = calls.send(result)
        except StopIteration as end:
            return end.value
        result = await call
