"""Applies the cluster's rules for dependencies and joins to one awaited graph, for tests and reruns. This module does no I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from taskquorum.client.plans import cycle_fault

Graph = Mapping[str, Any]
"""A graph in the API's format."""


class Ended(NamedTuple):
    """A member that has ended. `label` is its name, or its id if it has none. `work` has the fields by which a later plan
    recognizes it, as `Client.get` shows them.
    """

    id: str
    label: str
    result: Any = None
    error: Mapping[str, str] | None = None
    work: Mapping[str, Any] | None = None


def names_of(graph: Graph) -> list[str]:
    return [task.get("name") or f"#{position}" for position, task in enumerate(graph["tasks"])]


def _dependencies(graph: Graph) -> dict[str, list[str]]:
    tasks = list(zip(names_of(graph), graph["tasks"], strict=True))
    producers = {artifact: name for name, task in tasks for artifact in task.get("produces", ())}
    found = {}
    for name, task in tasks:
        consumed = [producers[artifact] for artifact in task.get("consumes", ()) if artifact in producers]
        found[name] = list(dict.fromkeys([*task.get("dependencies", ()), *consumed]))
    return found


def faults_of(graph: Graph, task_types: Collection[str], earlier_ids: Collection[str]) -> list[str]:
    """Returns the faults for which a cluster would refuse the graph, except those that concern schemas and requirements."""
    faults = list(graph.get("faults", ()))
    dependencies = _dependencies(graph)
    if len(dependencies) < len(graph["tasks"]):
        faults.append("a name is used by more than one task. Give each task a unique name")
    for name, task in zip(names_of(graph), graph["tasks"], strict=True):
        if task["task_type"] not in task_types:
            faults.append(f"the task {name!r} has the type {task['task_type']!r}, which is not in TaskEnvironment(children=...)")
        unknown = [one for one in dependencies[name] if one not in dependencies and one not in earlier_ids]
        faults += [f"the task {name!r} depends on {one!r}, but no task in the graph has that name" for one in unknown]
    if cycle := cycle_fault(dependencies):
        faults.append(cycle)
    return faults


class GraphRun:
    """The progress of a valid graph. `ids` has the id of each member by name, and `earlier` the members of earlier graphs."""

    def __init__(self, graph: Graph, ids: Mapping[str, str], earlier: Mapping[str, Ended]) -> None:
        self.tasks: dict[str, Mapping[str, Any]] = dict(zip(names_of(graph), graph["tasks"], strict=True))
        self.ended: dict[str, Ended] = {}
        self._ids = ids
        self._earlier = earlier
        self._join = graph.get("join", {})
        self._dependencies = _dependencies(graph)
        self._dependents: defaultdict[str, list[str]] = defaultdict(list)
        self._open = dict.fromkeys(self.tasks, 0)
        self._completed = 0
        for name, dependencies in self._dependencies.items():
            for dependency in self.tasks.keys() & dependencies:
                self._dependents[dependency].append(name)
                self._open[name] += 1
        self._unblocked = [name for name, count in self._open.items() if not count]

    def take_ready(self) -> list[str]:
        """Returns the members that can start now, and ends those whose dependencies have failed."""
        ready = []
        while self._unblocked:
            unblocked = self._unblocked
            self._unblocked = []
            for name in unblocked:
                failed = next((one for one in self._sources(name) if one.error), None)
                if failed is None or self.tasks[name].get("on_dependency_failure") == "run":
                    ready.append(name)
                else:
                    self.end(name, error={"code": "dependency_failed", "message": f"the dependency {failed.id} is failed"})
        return ready

    def _sources(self, name: str) -> list[Ended]:
        return [self.ended.get(one) or self._earlier[one] for one in self._dependencies[name]]

    def inputs(self, name: str) -> dict[str, Any]:
        return {source.label: source.result for source in self._sources(name)}

    def end(self, name: str, result: Any = None, error: Mapping[str, str] | None = None) -> None:
        task = self.tasks[name]
        dependencies = [source.id for source in self._sources(name)]
        work = {"task_type": task["task_type"], "task_data": task.get("task_data", {}), "dependencies": dependencies}
        self.ended[name] = Ended(self._ids[name], self._label(name), result, error, work)
        self._completed += error is None
        for dependent in self._dependents[name]:
            self._open[dependent] -= 1
            if not self._open[dependent]:
                self._unblocked.append(dependent)

    def _label(self, name: str) -> str:
        label: str = self.tasks[name].get("name") or self._ids[name]
        return label

    def _quorum(self) -> int | None:
        quorum: int | None = {"any": 1, "quorum": self._join.get("count")}.get(self._join.get("policy", "all"))
        return quorum if self.tasks else None

    @property
    def is_over(self) -> bool:
        quorum = self._quorum()
        return len(self.ended) == len(self.tasks) or (quorum is not None and self._completed >= quorum)

    def outcome(self) -> dict[str, Any]:
        """Returns the `status`, and the `result` or `error`, of the step that has awaited the graph. The graph must be over."""
        failed = [name for name in self.tasks if name in self.ended and self.ended[name].error]
        required = [name for name in failed if not self.tasks[name].get("optional")]
        quorum = self._quorum()
        has_completed = not required if quorum is None else self._completed >= quorum
        if not has_completed:
            return {"status": "failed", "error": self._error(required or failed)}
        leaves = [name for name in self.tasks if not self._dependents[name]]
        results = {self._label(name): self.ended[name].result if name in self.ended else None for name in leaves}
        return {"status": "completed", "result": results}

    def _error(self, failed: list[str]) -> dict[str, Any]:
        errors = {name: self.ended[name].error or {} for name in failed}
        name = min(failed, key=lambda one: {"budget_exhausted": 0, "dependency_failed": 2}.get(errors[one]["code"], 1))
        task = self.tasks[name]
        error = errors[name]
        counts = f"too few children completed ({self._completed} completed, {len(failed)} required but not completed)"
        message = f"{counts}: {self._label(name)} ({task['task_type']}) failed: {error['code']}: {error['message']}"
        if error["code"] == "budget_exhausted":
            return {"code": "budget_exhausted", "message": message}
        cause = {**error, "name": task.get("name"), "task_id": self._ids[name], "task_type": task["task_type"]}
        completed = {one: ended.id for one, ended in self.ended.items() if not ended.error and "name" in self.tasks[one]}
        details = {"cause": dict(sorted(cause.items())), "completed": dict(sorted(completed.items()))}
        return {"code": "child_failed", "message": message, "details": details}
