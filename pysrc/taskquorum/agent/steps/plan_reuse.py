"""Leaves out the tasks of an awaited plan that have already completed, and adds them to the graph's outcome.

A step finds these tasks, so that a replay gets the same graph and the same results even after the tasks have been deleted.
"""

from __future__ import annotations

from collections.abc import Mapping
from graphlib import TopologicalSorter
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, TypedDict

from taskquorum.agent.attempt.requests import for_attempt
from taskquorum.agent.replay.call import DurableCall, Outcome, Work
from taskquorum.agent.runtime.callers import await_from
from taskquorum.agent.step_inputs.request_digests import bookkeeping
from taskquorum.agent.steps import entries
from taskquorum.agent.steps.whole_results import ResultRoom, whole_result
from taskquorum.client.plans import cycle_fault
from taskquorum.common.json_values import decode
from taskquorum.errors import NotFoundError

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

STEP_NAME: Final = "completed_tasks"
_RULE_FOR_MODEL: Final = (
    "A completed task does not run again if the next plan repeats its name, type and data. "
    "To run it again, such as a test after an edit, give it a new name."
)
"""Ends the message of a failed graph. It is not part of the plan's schema, because recorded model calls have that as an input."""
_PREVENT_REUSE: Final = ("reads", "writes", "produces", "consumes")
"""A task with claims works on things that its data does not show. A task with artifacts has dependencies that are not listed."""


class _Reused(TypedDict):
    """The ids of the tasks that need not run, and the results of the leaves among them, by name."""

    ids: dict[str, str]
    results: dict[str, Any]


class PlanReuse:
    """Serves one graph's call. `completed` has the ids of the completed tasks whose names the plan repeats."""

    def __init__(self, state: AttemptState, call: DurableCall, completed: Mapping[str, str]) -> None:
        self._state = state
        self._call = call
        self._completed = dict(completed)
        self._graph: Mapping[str, Any] = call.request["graph"]
        self._reused = _Reused(ids={}, results={})
        self._is_from_earlier_sdk = False

        @bookkeeping
        async def find_completed() -> _Reused:
            return await await_from(state.requests.loop, self._find())

        work = Work(find_completed, only_reads=True)
        self.step = entries.draw(state, "step", STEP_NAME, None, None, {"graph": call.fingerprint}, work)

    async def reduce_graph(self) -> None:
        """Removes the completed tasks from the call's request. The journal must be loaded."""
        self._is_from_earlier_sdk = self._was_started_whole()
        self._call.extra_notes["reuses"] = not self._is_from_earlier_sdk
        if self._is_from_earlier_sdk or not self._completed:
            return
        [outcome] = await entries.outcomes(self._state, [self.step])
        self._reused = entries.value_of(outcome, None)
        ids = self._reused["ids"]
        tasks = [_depending_on_ids(task, ids) for task in self._graph["tasks"] if task.get("name") not in ids]
        self._call.request = {"graph": {**self._graph, "tasks": tasks}}

    def add_to(self, outcome: Outcome) -> None:
        """Makes the graph's result or error look as if the tasks that were left out had run in it."""
        was_refused = outcome.child_id is None
        if self._is_from_earlier_sdk or was_refused:
            return
        if outcome.error is None:
            own = outcome.value if outcome.result is None else decode(outcome.result)
            results = own | self._reused["results"]
            names = (task.get("name") for task in self._graph["tasks"])
            outcome.value = {name: results[name] for name in names if name in results} | results
            outcome.result = None
        elif "completed" in (details := outcome.error.get("details") or {}):
            completed = dict(sorted((self._reused["ids"] | details["completed"]).items()))
            message = outcome.error["message"]
            if completed:
                message += f"\n{_RULE_FOR_MODEL}"
            outcome.error = {**outcome.error, "message": message, "details": {**details, "completed": completed}}

    def _was_started_whole(self) -> bool:
        """Returns whether an earlier version of the SDK has recorded the graph, with all its tasks and without the step."""
        replay = self._state.ensure_replay()
        records = chain(replay.ledger.matcher.unclaimed.values(), replay.mode.records_of_other_run())
        graphs = (entry for entry in records if entry.group == self._call.group)
        same_graph = [entry for entry in graphs if entry.notes.get("fingerprint") == self._call.fingerprint]
        return bool(same_graph) and "reuses" not in min(same_graph, key=lambda entry: entry.id.n).notes

    async def _find(self) -> _Reused:
        reused = _Reused(ids={}, results={})
        tasks = {task["name"]: task for task in self._graph["tasks"] if task.get("name") in self._completed}
        dependencies = {name: task.get("dependencies", ()) for name, task in tasks.items()}
        needs_all = self._graph.get("join", {}).get("policy", "all") == "all"
        if not needs_all or cycle_fault(dependencies):
            return reused
        non_leaves = {name for task in self._graph["tasks"] for name in task.get("dependencies", ())}
        room = ResultRoom()
        for name in filter(tasks.__contains__, TopologicalSorter(dependencies).static_order()):
            earlier = await self._repeated_by(_depending_on_ids(tasks[name], reused["ids"]))
            if earlier is None:
                continue
            reused["ids"][name] = self._completed[name]
            if name not in non_leaves:
                reused["results"][name] = await self._result_of(earlier, room)
        return reused

    async def _repeated_by(self, task: Mapping[str, Any]) -> Mapping[str, Any] | None:
        """Returns the completed task of the same name, if it has done the work of `task`."""
        if any(task.get(field) for field in _PREVENT_REUSE):
            return None
        state = self._state
        path = f"/tasks/distributed/{self._completed[task['name']]}"
        try:
            earlier: Mapping[str, Any] = await for_attempt(state, lambda: state.requests.request("GET", path, None, {}))
        except NotFoundError:
            return None
        # A dependency that runs again is still a name here. One that an earlier plan has run again has another id.
        had_same_inputs = set(task.get("dependencies", ())) <= set(earlier["dependencies"])
        if earlier["status"] != "completed" or earlier["task_type"] != task["task_type"] or not had_same_inputs:
            return None
        earlier_data = await ResultRoom().load(state, earlier["task_data"])
        return earlier if _is_same_json(earlier_data, task.get("task_data", {})) else None

    async def _result_of(self, task: Mapping[str, Any], room: ResultRoom) -> Any:
        may_have_links = task.get("join") is not None
        if may_have_links:
            return await room.load(self._state, await whole_result(self._state, task["parent_task_id"], room, task["id"]))
        return await room.load(self._state, task.get("result"))


def _depending_on_ids(task: Mapping[str, Any], ids: Mapping[str, str]) -> Mapping[str, Any]:
    if "dependencies" not in task:
        return task
    return {**task, "dependencies": [ids.get(name, name) for name in task["dependencies"]]}


def _is_same_json(left: Any, right: Any) -> bool:
    """Compares like `==`, except that `true` differs from 1."""
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(_is_same_json(value, right[key]) for key, value in left.items())
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(_is_same_json, left, right, strict=True))
    return bool(left == right) and isinstance(left, bool) == isinstance(right, bool)
