"""Runs an awaited graph in a `TaskEnvironment`, as a child task whose function awaits the members."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Mapping
from typing import Any

from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import StepFailed
from taskquorum.client.task import Task
from taskquorum.testing.graph_run import Ended, Graph, GraphRun, names_of


class GraphFunction:
    """The function of a graph's parent. It returns the outcome of the caller's step, and adds the members to `earlier`."""

    def __init__(self, graph: Graph, graph_id: str, earlier: dict[str, Ended]) -> None:
        self._graph = graph
        self._ids = {name: str(uuid.uuid5(uuid.UUID(graph_id), name)) for name in names_of(graph)}
        self._earlier = earlier

    async def run(self, ctx: Context, data: Any) -> dict[str, Any]:
        ctx._state.may_suspend = False  # A replay after each member would make a long chain slow.
        run = GraphRun(self._graph, self._ids, self._earlier)
        running: dict[asyncio.Future[Any], str] = {}
        try:
            while True:
                for name in run.take_ready():
                    running[asyncio.ensure_future(ctx.call(_member(run, name), match=name))] = name
                if run.is_over:
                    break
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for call in [call for call in running if call.done()]:
                    _end(run, running.pop(call), call)
        finally:
            for call in running:
                call.cancel()
        self._earlier.update({ended.id: ended for ended in run.ended.values()})
        return run.outcome()


def _member(run: GraphRun, name: str) -> Task:
    fields: Mapping[str, Any] = run.tasks[name]
    return Task(fields["task_type"], name=name, extra={**fields, "inputs": run.inputs(name)})


def _end(run: GraphRun, name: str, call: asyncio.Future[Any]) -> None:
    try:
        run.end(name, call.result())
    except StepFailed as error:
        where = f"child {error.step} {error.child_id}"
        run.end(name, error={"code": error.code, "message": error.message.removesuffix(f" ({where})").removesuffix(where)})
