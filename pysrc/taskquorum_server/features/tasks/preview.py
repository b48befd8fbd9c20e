"""Computes the warnings for a submit, the rejections in strict mode, and dry runs. Nothing here changes the state."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from taskquorum.common.money import MONEY
from taskquorum_server._native import StateReader
from taskquorum_server.features.tasks import estimates, plan_faults
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.graphs import Fault, Graph, refuse, single_task_graph
from taskquorum_server.features.tasks.known_types import TaskTypes
from taskquorum_server.features.tasks.normalize import Submit
from taskquorum_server.features.tasks.planning_context import NodeContext


def find_warnings(history: Estimates, item: Submit, strict: bool | None) -> list[dict[str, Any]]:
    """Returns warnings about a submit, or raises them as InvalidError in strict mode, which is the default for generated graphs.

    Outside strict mode, a single task's deadline is left to the scheduler.
    """
    if item.graph is not None or strict:
        return _forecast(history, item, strict)[0]
    assert item.task is not None
    found = []
    if history.without_agent(item.tenant, [item.task]):
        found.append(estimates.no_agent(item.task, item.base, history.task_types(item.tenant)))
    return [fault.shown() for fault in found]


def missed_deadlines(history: Estimates, item: Submit) -> list[Fault]:
    """Returns a fault for each deadline that a graph is predicted to miss."""
    assert item.graph is not None
    now = datetime.now(UTC)
    forecasts = history.forecasts(item.tenant, item.graph.tasks)
    plan = estimates.plan(item.graph, forecasts, now)
    with_agents = [forecast._replace(agents=1) for forecast in forecasts]
    return estimates.warnings(item.graph, with_agents, plan, now, item.deadline, TaskTypes())


def dry_run(state: StateReader, planning: NodeContext, item: Submit, strict: bool | None) -> dict[str, Any]:
    """Returns the forecast for a submit without executing it."""
    found, graph, forecasts, plan = _forecast(planning.estimates, item, strict)
    # These stay warnings in strict mode, because a submit accepts such data.
    found += [fault.shown() for fault in plan_faults.with_wrong_data(state, item.tenant, graph.tasks, graph.pointer)]
    revision, _, _ = state.task_status(bytes(16))
    shown = estimates.to_json(graph, forecasts, plan)
    currency = {"currency": planning.currency()} if MONEY in shown["cost"] else {}
    return {"dry_run": True, **shown, **currency, "warnings": found, "revision": revision}


def _forecast(
    history: Estimates, item: Submit, strict: bool | None
) -> tuple[list[dict[str, Any]], Graph, list[estimates.Forecast], estimates.Plan]:
    now = datetime.now(UTC)
    graph = item.graph
    if graph is None:
        assert item.task is not None
        graph = single_task_graph(item.task, item.task_id, item.base)
    forecasts = history.forecasts(item.tenant, graph.tasks)
    plan = estimates.plan(graph, forecasts, now)
    types = TaskTypes() if all(forecast.agents for forecast in forecasts) else history.task_types(item.tenant)
    found = estimates.warnings(graph, forecasts, plan, now, item.deadline, types)
    if item.generated if strict is None else strict:
        refuse(found)
    return [fault.shown() for fault in found], graph, forecasts, plan
