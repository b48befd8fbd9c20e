"""Keeps the reports of pools that cannot start agents, so that `explain` can show them on the tasks that wait for those agents.

The reports are only in the leader's memory and expire. A pool repeats its report, so a new leader soon has it too.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from taskquorum.errors import ConflictError
from taskquorum_server.scheduling.agent_description import AgentDescription

TENANT_REPORTS_MAX: Final = 64
TENANTS_MAX: Final = 1_024
REPORTS_MAX: Final = 1_024
"""Once there are this many reports, only a tenant without any can add one."""
SHOWN_MAX: Final = 4


class _Report(NamedTuple):
    agent: AgentDescription
    message: str
    at: float
    until: float


class PoolReports:
    """The current reports, by tenant. Use it only from the event loop's thread."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._reports: dict[str | None, dict[tuple[str, str], _Report]] = {}
        """For each tenant, or None for all tenants, the reports by pool and by the fleet of the reporting token."""

    def put(self, pool: str, fleet: str, agent: AgentDescription, message: str, ttl_s: float) -> None:
        """Adds or replaces a pool's report. Raises ConflictError if there is no room for another one."""
        now = self._clock()
        if (pool, fleet) not in self._reports.get(agent.tenant, ()):
            self._expire(now)
            self._check_room(len(self._reports.get(agent.tenant, ())))
        self._reports.setdefault(agent.tenant, {})[pool, fleet] = _Report(agent, message, now, now + ttl_s)

    def delete(self, pool: str, fleet: str, tenant: str | None) -> None:
        self._reports.get(tenant, {}).pop((pool, fleet), None)

    def troubles(self, tenant: str, placement: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Returns the problems of the pools that a task is waiting for. `placement` comes from `Native.task_placement`."""
        held_back = placement["held_back"]
        waits_for_agent = placement["pause"] is None and (held_back is None or held_back["constraint"] == "isolation")
        if not self._reports or placement["status"] != "ready" or not waits_for_agent:
            return []
        now = self._clock()
        return [
            {"pool": pool, "message": report.message, "age_ms": round((now - report.at) * 1000)}
            for owner in (tenant, None)
            for (pool, _), report in self._reports.get(owner, {}).items()
            if report.until > now and report.agent.can_run(tenant, placement)
        ][:SHOWN_MAX]

    def _expire(self, now: float) -> None:
        live = (
            (tenant, {key: report for key, report in reports.items() if report.until > now})
            for tenant, reports in self._reports.items()
        )
        self._reports = {tenant: reports for tenant, reports in live if reports}

    def _check_room(self, own: int) -> None:
        if own >= TENANT_REPORTS_MAX:
            reason = f"a tenant can have at most {TENANT_REPORTS_MAX} pools with a problem"
        elif sum(map(len, self._reports.values())) >= REPORTS_MAX if own else len(self._reports) >= TENANTS_MAX:
            reason = "the leader has no room for more reports"
        else:
            return
        raise ConflictError(
            f"the report was not stored, because {reason}. Retry after other reports have expired", code="too_many_pool_problems"
        )
