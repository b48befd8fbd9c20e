"""Adds up what a retry or fork keeps and repeats, in the task itself and in the tasks below and after it."""

from __future__ import annotations

import graphlib
from collections import Counter, deque
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct

from taskquorum.common import rewind
from taskquorum.common.ids import uuid_bytes
from taskquorum_server._native import StateReader
from taskquorum_server.features.steps.recorded import read_rows
from taskquorum_server.features.steps.schema import PreviewedTask
from taskquorum_server.features.tasks.consequences import RESTARTS, Change
from taskquorum_server.http import lists

TASKS_MAX: Final = 1_000

type Action = rewind.Action | Literal["if_unchanged"]
type _Fate = Literal["keep", "continue", "restart", "run_again", "if_unchanged"]
"""With `restart`, the same task runs from its start and keeps its effects. With `run_again`, a new task takes its place."""


class _Task(Struct):
    id: str
    name: str | None
    task_type: str
    status: str
    dependencies: list[str]
    cost: dict[str, int]
    join: Any = None
    awaited_by: dict[str, Any] | None = None


class RepeatedWork:
    """The tasks that a retry or fork concerns, and the recorded costs by what happens to the work."""

    def __init__(self, state: StateReader, changes: Mapping[str, Change]) -> None:
        """`changes` has the tasks that the command itself reopens. Awaited children follow when the function calls them again."""
        self.tasks: list[PreviewedTask] = []
        self.has_more_tasks = False
        self.cost_kept: Counter[str] = Counter()
        self.cost_run_again: Counter[str] = Counter()
        self.cost_if_unchanged: Counter[str] = Counter()
        self._state = state
        self._changes = changes
        self._seen: set[str] = set()
        self._pending: deque[tuple[_Task, _Fate]] = deque()
        self._kept: deque[tuple[_Task, _Fate]] = deque()
        """The children of kept steps. They are counted last, because a cut list must show what runs again."""

    def add_steps(
        self, task_id: str, rows: rewind.Rows, actions: Mapping[rewind.EntryId, Action], deleted: Collection[rewind.EntryId]
    ) -> None:
        """Counts a task's steps, and notes their children. The children of `deleted` steps are replaced by new ones."""
        fates: dict[rewind.EntryId, _Fate] = {}
        for entry, row in rows.items():
            self._cost_of(actions[entry]).update(row.get("cost", {}))
            if actions[entry] == "if_unchanged":
                fates[entry] = "if_unchanged"
            elif actions[entry] == "run_again":
                fates[entry] = "run_again" if entry in deleted else "continue"
            else:
                fates[entry] = "keep"
        for entry, fate in fates.items():
            if "child_id" in rows[entry]:
                self._note(self._read(rows[entry]["child_id"]), fate)
        maps = {entry: fate for entry, fate in fates.items() if "map_size" in rows[entry]}
        for child in self._children(task_id) if maps else ():
            if child.awaited_by is not None and (entry := rewind.entry_id(child.awaited_by)) in maps:
                self._note(child, maps[entry])

    def add_reopened(self, subject_id: str) -> None:
        """Counts the noted children with all below them, and the other tasks that the retry of this task reopens."""
        self._seen.add(subject_id)
        if self._changes.get(subject_id) == "reopened":
            self._note_members(subject_id, "continue")
        elif (subject := self._read(subject_id)) is not None:
            self.cost_run_again.update(subject.cost)
        self._add_pending()
        for task_id, change in self._changes.items():
            if change in RESTARTS and not self.has_more_tasks:
                self._note(self._read(task_id), "continue")
                self._add_pending()
        while self._kept and len(self.tasks) < TASKS_MAX:
            self._add_task(*self._kept.popleft())
        self.has_more_tasks |= bool(self._kept)

    def _note(self, task: _Task | None, fate: _Fate) -> None:
        if task is None or task.id in self._seen:
            return
        self._seen.add(task.id)
        if self._changes.get(task.id) == "starts_anew":
            fate = "restart"
        (self._kept if fate == "keep" else self._pending).append((task, fate))

    def _add_pending(self) -> None:
        while self._pending and len(self.tasks) < TASKS_MAX:
            self._add_task(*self._pending.popleft())
        self.has_more_tasks |= bool(self._pending)

    def _add_task(self, task: _Task, fate: _Fate) -> None:
        rows, _ = read_rows(self._state, task.id)
        is_replaced = fate in ("run_again", "if_unchanged")
        if fate == "continue" and task.status == "completed" and not self._has_failed_members(task):
            fate = "keep"
        actions: dict[rewind.EntryId, Action] = {}
        if fate == "continue" or fate == "restart":
            undone = rewind.based_on_inputs(rows) if fate == "restart" else set()
            actions |= rewind.actions(rows, undone, has_returned=False, keeps_waits=task.status == "parked")
        else:
            actions = dict.fromkeys(rows, fate)
        self.add_steps(task.id, rows, actions, () if fate == "continue" else rows.keys())
        # The code outside steps runs in every attempt, so its cost is paid again even if the task continues.
        self._cost_of("run_again" if fate == "restart" or fate == "continue" else fate).update(task.cost)
        if task.join is not None:
            self._note_members(task.id, "run_again" if fate == "restart" else fate)
        effects = [entry for entry, row in rows.items() if row.get("kind") == "effect"]
        repeated = [entry[0] for entry in effects if is_replaced or actions[entry] != "keep"]
        self.tasks.append(PreviewedTask(task.id, task.name, task.task_type, "run_again" if fate == "restart" else fate, repeated))

    def _note_members(self, parent_id: str, fate: _Fate) -> None:
        """Notes the tasks of a graph. If it continues, those that did not complete run again, and so do their dependents."""
        members = {child.id: child for child in self._members(parent_id)}
        again = {member.id for member in members.values() if member.status != "completed"}
        order = graphlib.TopologicalSorter({member.id: member.dependencies for member in members.values()}).static_order()
        for member in (members[task_id] for task_id in order if task_id in members):
            has_new_inputs = member.status == "completed" and not again.isdisjoint(member.dependencies)
            again.update([member.id] if has_new_inputs else [])
            self._note(member, "restart" if has_new_inputs and fate == "continue" else fate)

    def _has_failed_members(self, task: _Task) -> bool:
        is_awaited_graph = task.awaited_by is not None and task.join is not None
        return is_awaited_graph and any(member.status != "completed" for member in self._members(task.id))

    def _members(self, parent_id: str) -> list[_Task]:
        return [child for child in self._children(parent_id) if (child.awaited_by or {}).get("task_id") != parent_id]

    def _children(self, parent_id: str) -> Sequence[_Task]:
        filters = {"tenant": self._state.task_budget(uuid_bytes(parent_id))[0], "parent": parent_id, "brief": True}
        page = lists.page_reader(self._state.tasks, filters, TASKS_MAX, None, False)()
        self.has_more_tasks |= page.cursor is not None
        return msgspec.json.decode(page.items, type=list[_Task])

    def _read(self, task_id: str) -> _Task | None:
        text = self._state.task(uuid_bytes(task_id), False, False)[1]
        return None if text is None else msgspec.json.decode(text, type=_Task)

    def _cost_of(self, action: Action) -> Counter[str]:
        if action == "if_unchanged":
            return self.cost_if_unchanged
        return self.cost_kept if action in ("keep", "replace") else self.cost_run_again
