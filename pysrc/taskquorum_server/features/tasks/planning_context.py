"""What strategies of decomposition read from this node (`decompose.PlanningContext`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from taskquorum_server.features.documents import templates
from taskquorum_server.features.documents.handlers import stored_template
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.graphs import Graph
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.node.protocol import Native


class NodeContext:
    """Templates as this node has them, and what it has seen of tasks."""

    def __init__(self, native: Native, estimates: Estimates) -> None:
        self._native = native
        self._estimates = estimates

    def template(self, tenant: str, name: str, args: Mapping[str, Any], pointer: str) -> bytes:
        return templates.instantiate(stored_template(self._native, tenant, name, f"{pointer}/template"), args, f"{pointer}/args")

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        return self._estimates.runs(tenant, task)

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> Sequence[Mapping[str, int]]:
        return self._estimates.costs(tenant, tasks)

    def ends_ms(self, tenant: str, graph: Graph) -> Sequence[int]:
        return self._estimates.ends_ms(tenant, graph)
