"""The methods of `AsyncClient` that autoscalers and pools use."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any, Final

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.common.json_values import encode
from taskquorum.common.urls import segment

MESSAGE_MAX: Final = 2_000
"""Maximum length of a pool's problem report, in characters."""


class DemandCalls(ClientBase):
    """Methods that read the demand for agents, and that report why a pool cannot meet it.

    They act like an agent with the same token: without a tenant, a token for all tenants covers the tasks of all tenants.
    """

    async def demand(
        self,
        task_types: Iterable[str] = (),
        *,
        capabilities: Mapping[str, float] | None = None,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int] | None = None,
        tenant: str | None = None,
        pool: str | None = None,
        wait_s: float = 0,
        above: int = 0,
    ) -> responses.Demand:
        """Returns how many tasks an agent of this description could start now (docs/operations/autoscaling.md).

        Args:
            task_types: The task types that the agent accepts. Without any, it accepts all types.
            capabilities: The agent's capabilities, with levels from 0 to 1.
            labels: The agent's labels.
            resources: The agent's resources. `slots` defaults to 1.
            tenant: The only tenant that the agent works for. Defaults to the client's tenant.
            pool: Count as running only the tasks on agents whose label `taskquorum.pool` has this value.
            wait_s: Wait up to this many seconds until more than `above` tasks are ready.
            above: The number of ready tasks that must be exceeded to end the wait.

        Returns:
            A dict with the numbers of `ready` and `running` tasks, their `total`, the number of `agents` that they need, the
            ready tasks' `predicted_ms`, and the ready tasks by type in `task_types`. With `pool`, `pool_agents` maps each live
            agent of the pool to its number of tasks.
        """
        described = _description(task_types, capabilities, labels, resources)
        params = {name: encode(part, name).decode() for name, part in described.items()} | self._tenant_params(tenant)
        params |= ({} if pool is None else {"pool": pool}) | ({"above": str(above)} if above else {})
        deadline = time.monotonic() + wait_s
        while True:
            wait_ms = int(min(self.link.wait_ms_max, max(0, (deadline - time.monotonic()) * 1000)))
            answer = await self.link.call("GET", "/demand", params={**params, "wait_ms": str(wait_ms)}, wait_ms=wait_ms)
            shown: responses.Demand = answer.body
            if shown["ready"] > above or time.monotonic() + 0.01 >= deadline:
                return shown

    async def report_pool_problem(
        self,
        pool: str,
        message: str,
        task_types: Iterable[str] = (),
        *,
        capabilities: Mapping[str, float] | None = None,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int] | None = None,
        tenant: str | None = None,
        ttl_s: float = 60,
    ) -> None:
        """Reports that a pool cannot start agents, so that `explain` shows the reason on the tasks that wait for them.

        The report lasts for `ttl_s` (1 to 600) or until the leader changes, so repeat it while the problem lasts. A message of
        more than 2,000 characters is shortened in the middle. The other arguments describe the pool's agents, as for `demand`.
        """
        message = message.replace("\0", "").encode(errors="replace").decode().strip() or "no reason was given"
        if len(message) > MESSAGE_MAX:
            message = f"{message[: MESSAGE_MAX // 2]}…{message[1 - MESSAGE_MAX // 2 :]}"
        body = {"message": message, "ttl_ms": round(ttl_s * 1000), **_description(task_types, capabilities, labels, resources)}
        await self.link.call("PUT", f"/pools/{segment(pool)}/problem", json=body, params=self._tenant_params(tenant), safe=True)

    async def clear_pool_problem(self, pool: str, *, tenant: str | None = None) -> None:
        """Withdraws a pool's problem report, if there is one."""
        await self.link.call("DELETE", f"/pools/{segment(pool)}/problem", params=self._tenant_params(tenant), safe=True)


def _description(
    task_types: Iterable[str],
    capabilities: Mapping[str, float] | None,
    labels: Mapping[str, str] | None,
    resources: Mapping[str, int] | None,
) -> dict[str, Any]:
    parts = {
        "task_types": [task_types] if isinstance(task_types, str) else list(task_types),
        "capabilities": dict(capabilities or {}),
        "labels": dict(labels or {}),
        "resources": dict(resources or {}),
    }
    return {name: part for name, part in parts.items() if part}
