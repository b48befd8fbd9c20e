"""Warnings about a submit, refusals in strict mode, and dry runs.

Nothing here changes the state.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from taskquorum_server.features.tasks import estimates
from taskquorum_server.features.tasks.graphs import Graph, refuse, single_task_graph
from taskquorum_server.features.tasks.normalize import Submit

if TYPE_CHECKING:
    from taskquorum_server.services import Services


def find_warnings(services: Services, item: Submit, strict: bool | None) -> list[dict[str, Any]]:
    """What is likely to go wrong. Raises InvalidError with it when `strict`, which is the default for graphs that a strategy
    made. Of a single task only that there is no agent for it: its deadline is the scheduler's."""
    if item.graph is not None or strict:
        return _forecast(services, item, strict)[0]
    assert item.task is not None
    if not services.estimates.without_agent(item.tenant, [item.task]):
        return []
    return [estimates.no_agent(item.task, item.base, services.estimates.task_types(item.tenant)).shown()]


def dry_run(services: Services, item: Submit, strict: bool | None) -> dict[str, Any]:
    """The plan of what would be submitted."""
    found, graph, forecasts, plan = _forecast(services, item, strict)
    revision, _, _ = services.state.task_status(bytes(16))
    return {"dry_run": True, **estimates.to_json(graph, forecasts, plan), "warnings": found, "revision": revision}


def _forecast(
    services: Services, item: Submit, strict: bool | None
) -> tuple[list[dict[str, Any]], Graph, list[estimates.Forecast], estimates.Plan]:
    now = datetime.now(UTC)
    graph = item.graph
    if graph is None:
        assert item.task is not None
        graph = single_task_graph(item.task, item.task_id, item.base)
    forecasts = services.estimates.forecasts(item.tenant, graph.tasks)
    plan = estimates.plan(graph, forecasts, now)
    types = () if all(forecast.agents for forecast in forecasts) else services.estimates.task_types(item.tenant)
    found = estimates.warnings(graph, forecasts, plan, now, item.deadline, types)
    if item.generated if strict is None else strict:
        refuse(found)
    return [fault.shown() for fault in found], graph, forecasts, plan
