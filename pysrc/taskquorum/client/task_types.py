"""The methods of `AsyncClient` that publish and list task types."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.common.urls import segment


class TaskTypeCalls(ClientBase):
    """Methods for the catalog of task types (docs/integrations/mcp.md)."""

    async def task_types(self, *, tenant: str | None = None) -> Sequence[responses.TaskTypeShown]:
        """Returns the task types that are published for a tenant or accepted by its live agents, sorted by name.

        Each has `name`, `published`, `description`, `input_schema`, `output_schema`, the number of live `agents` that accept it,
        their highest levels in `capabilities`, and its usual durations `p50_ms` and `p90_ms`. Unless the token has only the scope
        `work`, `mean_cost` is what such a task has spent on average.
        """
        answer = await self.link.call("GET", "/task-types", params=self._tenant_params(tenant))
        items: Sequence[responses.TaskTypeShown] = answer.body["items"]
        return items

    async def publish_task_type(
        self,
        task_type: str,
        description: str = "",
        *,
        input_schema: Mapping[str, Any] | None = None,
        output_schema: Mapping[str, Any] | None = None,
        tenant: str | None = None,
    ) -> responses.TaskTypePublished:
        """Publishes a task type, or replaces its publication. It stays published when its agents are gone.

        Args:
            task_type: The name of the task type.
            description: What such a task does, for people and models that choose a task type.
            input_schema: The JSON Schema of the task's data. The cluster checks the members of an awaited graph against it, but
                not submits.
            output_schema: The JSON Schema of the task's result.
            tenant: The tenant that sees the type. Defaults to the client's tenant, and then to all tenants of the token.
        """
        body = {
            "description": description,
            "input_schema": None if input_schema is None else dict(input_schema),
            "output_schema": None if output_schema is None else dict(output_schema),
        }
        path = f"/task-types/{segment(task_type)}"
        params = self._tenant_params(tenant)
        shown: responses.TaskTypePublished = (await self.link.call("PUT", path, json=body, params=params, safe=True)).body
        return shown

    async def unpublish_task_type(self, task_type: str, *, tenant: str | None = None) -> None:
        """Removes a task type's publication. Its tasks and agents are not affected.

        Raises:
            NotFoundError: The type is not published for exactly this tenant, or for all tenants if none is given.
        """
        await self.link.call("DELETE", f"/task-types/{segment(task_type)}", params=self._tenant_params(tenant))
