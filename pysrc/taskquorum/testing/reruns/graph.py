"""Reruns an awaited graph. Each member is compared with the recorded member of the same name."""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from taskquorum.agent.replay.history import Entry
from taskquorum.common.ids import is_uuid
from taskquorum.common.task_history import TaskHistory
from taskquorum.testing.graph_run import Ended, Graph, GraphRun, faults_of, names_of
from taskquorum.testing.reruns.report import TaskRerun

HistoryOf = Callable[[str | None], Awaitable[TaskHistory | None]]
RunMember = Callable[[str, Mapping[str, Any], Mapping[str, Any], TaskHistory | None], Awaitable[TaskRerun]]
"""Takes a member's name, its request, its inputs and its history."""


class GraphRerun:
    """`earlier` has the members of the caller's earlier graphs by id. The rerun adds its own."""

    def __init__(self, graph: Graph, history_of: HistoryOf, run_member: RunMember, earlier: dict[str, Ended]) -> None:
        self._graph = graph
        self._history_of = history_of
        self._run_member = run_member
        self._earlier = earlier
        self._found = TaskRerun("", "dag", graph, "same")

    async def run(self, entry: Entry, *, is_unchanged: bool) -> TaskRerun | None:
        """Returns the graph's new outcome, or None if the recorded refusal still holds."""
        if entry.child_id is None:
            return None if is_unchanged else self._stopped("the recorded plan was refused, so it has no history")
        history = await self._history_of(entry.child_id)
        if history is None:
            return self._stopped("there is no history")
        ids = history.task.get("members", {})
        if (new := next((name for name in names_of(self._graph) if name not in ids), None)) is not None:
            return self._stopped(f"the task {new!r} has no history")
        if ids.keys() - set(names_of(self._graph)):
            return self._stopped("a recorded task is no longer planned", verdict="different")
        await self._load_earlier(ids)
        if faults := faults_of(self._graph, {task["task_type"] for task in self._graph["tasks"]}, self._earlier):
            return self._stopped(f"the plan is now refused: {faults[0]}", verdict="different")
        return await self._run_members(GraphRun(self._graph, ids, self._earlier), ids)

    async def _load_earlier(self, ids: Mapping[str, str]) -> None:
        """Reads the dependencies that are neither in this graph nor in one that the rerun has seen."""
        dependencies = {one for task in self._graph["tasks"] for one in task.get("dependencies", ())}
        for task_id in sorted(filter(is_uuid, dependencies - ids.keys() - self._earlier.keys())):
            if (history := await self._history_of(task_id)) is not None:
                task = history.task
                self._earlier[task_id] = Ended(task_id, task.get("name") or task_id, task.get("result"), task.get("error"))

    async def _run_members(self, run: GraphRun, ids: Mapping[str, str]) -> TaskRerun:
        ready = run.take_ready()
        while not run.is_over:
            name = ready.pop(0)
            member = await self._run_member(name, run.tasks[name], run.inputs(name), await self._history_of(ids[name]))
            if not member.has_finished:
                return dataclasses.replace(member, reason=f"in the task {name!r}, {member.reason}")
            run.end(name, member.new_result, member.new_error)
            ready += run.take_ready()
        self._earlier.update({ended.id: ended for ended in run.ended.values()})
        outcome = run.outcome()
        return dataclasses.replace(
            self._found, new_result=outcome.get("result"), new_error=outcome.get("error"), has_finished=True
        )

    def _stopped(self, reason: str, verdict: Any = "stopped") -> TaskRerun:
        return dataclasses.replace(self._found, verdict=verdict, reason=reason)
