"""Finds the map that an earlier attempt has recorded for the list of a `ctx.gather`.

All entries of a map have the same fingerprint, which is the digest of its first list. A call takes that fingerprint if its list
is one of the map's, or a changed version of one. The matcher then finds the map in any order of calls.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.replay.call import new_call
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.steps.map_list import MapList
from taskquorum.client.task import Task
from taskquorum.common.protocol import STEPS_MAX

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

NAME: Final = "ctx.gather"


def unclaimed(state: AttemptState) -> list[Entry]:
    """Returns the entries of maps that no call of this attempt has claimed. Thread-safe."""
    if state.replay is None or not state.assignment.get("has_steps"):
        return []
    if state.recorded_maps is None:
        state.recorded_maps = [entry for entry in list(state.replay.history.entries.values()) if entry.id.name == NAME]
    return [entry for entry in state.recorded_maps if entry.id in state.replay.ledger.matcher.unclaimed]


def with_items(state: AttemptState, items: MapList, key: Any) -> Entry | None:
    """Returns an entry with the same list, or else one that shares items with it and was recorded for other data or code."""
    free = unclaimed(state)
    group = new_call("child", NAME, key, state.step).group
    fingerprints = {entry.notes.get("fingerprint") for entry in free if entry.group == group}
    candidates = [entry for entry in free if entry.notes.get("fingerprint") in fingerprints]
    if same := [entry for entry in candidates if entry.notes.get("items") == items.digest]:
        return same[0]
    related = (entry for entry in candidates if is_outdated(state, entry) and items.has_any_of(entry.notes.get("sample", "")))
    return next(related, None)


def has_own_entries(state: AttemptState, items: MapList, found: Entry | None) -> bool:
    """Returns whether the children were recorded one by one. `found` is what `with_items` has returned."""
    if len(items) > STEPS_MAX or (found is not None and found.notes.get("items") == items.digest):
        return False
    name = items.name_of(0)
    recorded = list(state.ensure_replay().ledger.matcher.unclaimed.values())
    numbers = [entry.number for entry in recorded if entry.id.name == name and (entry.kind == "child" or entry.is_legacy)]
    maps = unclaimed(state) if found is None else [found]
    return bool(numbers) and all(min(numbers) < entry.number for entry in maps)


def shrunk_list(state: AttemptState, tasks: list[Any], key: Any, warn_of_loss: Callable[[Task, bytes], None]) -> MapList | None:
    """Returns the list of a short call if it continues a recorded map, whose finished children must not run again."""
    if not (state.has_maps and tasks and unclaimed(state)) or not all(isinstance(task, Task) for task in tasks):
        return None
    items = MapList(tasks, warn_of_loss)
    deque(items.mark_pages(), maxlen=0)
    found = with_items(state, items, key)
    return None if found is None or has_own_entries(state, items, found) else items


def is_outdated(state: AttemptState, entry: Entry) -> bool:
    """Returns whether the task has got new data or a new version since the entry was recorded."""
    has_new_data = entry.notes.get("data_version", 0) != state.ensure_replay().history.data_version
    return bool(has_new_data or entry.notes.get("version", "") != state.version)
