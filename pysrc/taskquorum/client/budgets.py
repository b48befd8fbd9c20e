"""Budgets and quotas: what tasks may spend, and how fast. `AsyncClient` has all of it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskquorum.client.operations import OperatorCalls
from taskquorum.common.urls import segment


class BudgetCalls(OperatorCalls):
    """Both are listed and deleted by `documents` and `delete_document`, as `budgets` and `quotas`."""

    async def budget(self, budget_id: str) -> Mapping[str, Any]:
        """A budget: `units` has `limit`, `reserved`, `spent` and `left` by unit. Raises NotFoundError."""
        return await self.document("budgets", budget_id)

    async def put_budget(
        self, budget_id: str, limits: Mapping[str, int], *, parent: str | None = None, when_exhausted: str = "fail"
    ) -> Mapping[str, Any]:
        """Writes a budget's limits, as `{"tokens": 100_000}`; what is spent stays. `parent`: the budget that it is a part of.
        With `when_exhausted="ask"` tasks that do not fit wait, and the budget has a `question`."""
        body: dict[str, Any] = {"limits": dict(limits)} | ({} if parent is None else {"parent": parent})
        return await self.put_document(
            "budgets", budget_id, body | ({} if when_exhausted == "fail" else {"when_exhausted": when_exhausted})
        )

    async def answer_budget(self, budget_id: str, raise_by: Mapping[str, int], *, question: int = 0) -> Mapping[str, Any]:
        """Raises an exhausted budget's limits, which wakes its tasks; with `{}` they fail. `question` is the question's `id`.
        Raises ConflictError when the budget asks nothing, or something else."""
        path, body = f"/budgets/{segment(budget_id)}/answer", {"raise_by": dict(raise_by), "question": question}
        shown: Mapping[str, Any] = (await self.link.call("POST", path, json=body, params=self._own("budgets"))).body
        return shown

    async def quota(self, quota_id: str) -> Mapping[str, Any]:
        """A provider's quota. Raises NotFoundError."""
        return await self.document("quotas", quota_id)

    async def put_quota(
        self, quota_id: str, *, requests_per_minute: int = 0, tokens_per_minute: int = 0, concurrency: int = 0
    ) -> Mapping[str, Any]:
        """Writes what a provider allows to all agents together; 0 is no bound."""
        rates = {"requests_per_minute": requests_per_minute, "tokens_per_minute": tokens_per_minute}
        return await self.put_document("quotas", quota_id, {**rates, "concurrency": concurrency})
