"""Turns a plan that a model has written into tasks. The plan is untrusted, so it can set only a few fields."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from difflib import get_close_matches
from graphlib import CycleError, TopologicalSorter
from typing import Any, Final

from taskquorum.common.json_values import NotJsonError, decode, encode, printable

TaskTypes = Iterable[str | Mapping[str, Any]]
"""The names of task types, or the items that `ctx.task_types` and `Client.task_types` return."""

FAULTS_MAX: Final = 20
FAULT_LENGTH_MAX: Final = 400
NAMES_SHOWN_MAX: Final = 20
_LISTS: Final = ("dependencies", "reads", "writes")
_FIELDS: Final = ("name", "task_type", "data", "capabilities", *_LISTS)
_CODE_BLOCK: Final = re.compile(r"```(?:json)?\s*\n(.*)```", re.DOTALL | re.IGNORECASE)
_SHAPE: Final = 'a plan is a JSON object such as {"tasks": [{"name": "a", "task_type": "TYPE", "data": {}, "dependencies": []}]}'


def described(types: TaskTypes) -> dict[str, Mapping[str, Any]]:
    """Returns the task types by name. A type that is given only by its name has an empty description."""
    if isinstance(types, str | Mapping):
        raise TypeError(f"types must be a list of names or the result of ctx.task_types(), got {types!r:.80}")
    by_name = {one if isinstance(one, str) else one["name"]: {} if isinstance(one, str) else one for one in types}
    if not by_name:
        raise ValueError("types is empty, so no plan is possible. Pass the task types that the plan may use")
    return by_name


def cycle_fault(dependencies: Mapping[str, Sequence[str]]) -> str | None:
    """Describes a cycle among the tasks, given the names on which each one depends."""
    try:
        TopologicalSorter(dependencies).prepare()
    except CycleError as error:
        return "the dependencies form a cycle: " + " → ".join(reversed(error.args[1][-NAMES_SHOWN_MAX:]))
    return None


class Plan:
    """A checked plan. If `faults` is empty, each item of `tasks` has valid values for the fields that a plan may set."""

    def __init__(self, plan: Any, types: TaskTypes, completed: Collection[str], max_tasks: int) -> None:
        self.faults: list[str] = []
        self._types = described(types)
        self._completed = completed
        self.tasks = self._tasks_in(plan, max_tasks)
        self.names = {task["name"] for task in self.tasks if isinstance(task.get("name"), str)}
        dependencies: dict[str, list[str]] = {}
        for position, task in enumerate(self.tasks):
            if len(self.faults) < FAULTS_MAX:
                self._check(task, position, dependencies)
        if cycle := cycle_fault(dependencies):
            self._add(cycle)

    def _add(self, fault: str) -> None:
        if len(self.faults) < FAULTS_MAX:
            self.faults.append(printable(fault, FAULT_LENGTH_MAX))

    def _tasks_in(self, plan: Any, max_tasks: int) -> list[dict[str, Any]]:
        try:
            value = _parsed(plan) if isinstance(plan, str | bytes) else decode(encode(plan, "the plan"))
        except (ValueError, NotJsonError, RecursionError) as error:
            self._add(f"the plan is not valid JSON ({error}): {_SHAPE}")
            return []
        tasks = value.get("tasks") if isinstance(value, dict) else value
        if not isinstance(tasks, list):
            self._add(f"the plan has no list of tasks: {_SHAPE}")
            return []
        if not all(isinstance(task, dict) for task in tasks):
            self._add(f"each task must be an object: {_SHAPE}")
            return []
        if not 1 <= len(tasks) <= max_tasks:
            self._add(f"the plan has {len(tasks)} tasks, but it must have from 1 to {max_tasks}")
            return []
        return [{name: field for name, field in task.items() if field is not None} for task in tasks]

    def _check(self, task: dict[str, Any], position: int, dependencies: dict[str, list[str]]) -> None:
        """Checks one task, and adds its valid dependencies to `dependencies`."""
        name = task.get("name")
        if not isinstance(name, str) or not name:
            self._add(f"task number {position + 1} has no string as its name. Give each task a unique name")
            return
        subject = f"the task {name[:100]!r}"
        if name in dependencies:
            self._add(f"more than one task is named {name[:100]!r}. Give each task a unique name")
        if "data_json" in task:
            self._read_data(task, subject)
        if unknown := [field for field in task if field not in _FIELDS]:
            self._add(f"{subject} has the unknown field {unknown[0]!r:.60}. A task has only {', '.join(_FIELDS)}")
        for field in _LISTS:
            items = task.setdefault(field, [])
            if not isinstance(items, list) or not all(isinstance(item, str) for item in items):
                self._add(f"{field} of {subject} must be a list of strings, got {items!r:.80}")
                task[field] = []
        dependencies[name] = task["dependencies"]
        missing = [one for one in task["dependencies"] if one not in self.names and one not in self._completed]
        if missing:
            self._add(f"{subject} depends on {missing[0]!r:.100}, which is neither a task of this plan nor a completed task")
        task_type = task.get("task_type")
        if not isinstance(task_type, str) or task_type not in self._types:
            self._add(f"{subject} has the unknown task_type {task_type!r:.100}. {self._type_hint(str(task_type))}")
        else:
            self._check_capabilities(task.setdefault("capabilities", {}), subject, task_type)

    def _read_data(self, task: dict[str, Any], subject: str) -> None:
        """Replaces the field `data_json` with `data`."""
        text = task.pop("data_json")
        if "data" in task or not isinstance(text, str):
            self._add(f"{subject} needs either a value as data, or a string with JSON text as data_json")
            return
        try:
            task["data"] = _parsed(text or "null")
        except (ValueError, NotJsonError, RecursionError) as error:
            self._add(f"data_json of {subject} is not valid JSON ({error}). Write null if the task needs no data")

    def _type_hint(self, task_type: str) -> str:
        near = get_close_matches(task_type[:100], self._types, 1)
        return f"Did you mean {near[0]!r}?" if near else f"Use one of {', '.join(list(self._types)[:NAMES_SHOWN_MAX])}"

    def _check_capabilities(self, levels: Any, subject: str, task_type: str) -> None:
        if not isinstance(levels, dict) or not all(type(level) in (int, float) and 0 <= level <= 1 for level in levels.values()):
            self._add(f"capabilities of {subject} must map names to levels from 0 to 1, got {levels!r:.80}")
            return
        offered = self._types[task_type].get("capabilities")
        has_no_agent = self._types[task_type].get("agents") == 0
        if offered is None or has_no_agent:
            return
        for name, level in levels.items():
            if level > (highest := offered.get(name, 0)):
                needed = f"{subject} requires the capability {name!r:.60} at the level {level}"
                self._add(f"{needed}, but the highest level for {task_type!r} is {highest}. Require less")


def _parsed(text: str | bytes) -> Any:
    """Parses JSON text, which models often put into a Markdown code block."""
    text = (text.decode() if isinstance(text, bytes) else text).removeprefix("\ufeff").strip()
    block = None if text.startswith(("{", "[")) else _CODE_BLOCK.search(text)
    return decode(encode(json.loads(block[1] if block else text, strict=False), "the plan"))
