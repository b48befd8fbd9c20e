"""The methods of `AsyncClient` that report today's totals and the latest runs of a schedule."""

from __future__ import annotations

from collections.abc import Sequence

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.common.urls import segment


class ReportCalls(ClientBase):
    """Methods that summarize what has run. They need the `read` scope."""

    async def usage(self, *, tenant: str | None = None) -> responses.Usage:
        """Returns a tenant's outcomes, times and costs since midnight UTC (docs/reference/metrics.md).

        Returns:
            A dict with the `total`, and with the lists `task_types` and `models`. Money is in millionths of `currency`.
            `complete` is false if the responding node has not counted the whole day.
        """
        body: responses.Usage = (await self.link.call("GET", "/usage", params=self._tenant_params(tenant))).body
        return body

    async def schedule_runs(self, name: str, *, tenant: str | None = None) -> Sequence[responses.ScheduleRun]:
        """Returns a schedule's last 20 tasks, newest first.

        Returns:
            One dict for each task, with its `id`, `status`, `created_at`, `completed_at` and `error`.

        Raises:
            NotFoundError: The schedule does not exist.
        """
        response = await self.link.call("GET", f"/schedules/{segment(name)}/runs", params=self._tenant_params(tenant))
        items: Sequence[responses.ScheduleRun] = response.body["items"]
        return items
