"""The methods of `AsyncClient` for budgets and quotas."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.common.urls import segment


class BudgetCalls(ClientBase):
    """Methods for budgets and quotas. To list or delete them, pass `budgets` or `quotas` to `documents` or `delete_document`."""

    async def cost(self, task_id: str) -> responses.TaskCost:
        """Returns the cost of a task so far, including all of its attempts and steps.

        Returns:
            A dict in which `total` is the cost of the task and all its children, and `own` is the cost of the task alone. Each
            maps a unit such as `tokens` to an amount. Money is in millionths of `currency`. `complete` is false if the task has
            too many descendants to add up.

        Raises:
            NotFoundError: The task does not exist.
        """
        shown: responses.TaskCost = (await self.link.call("GET", f"/tasks/{segment(task_id)}/cost")).body
        return shown

    async def budget(self, budget_id: str, *, split: bool = False) -> responses.BudgetShown:
        """Returns a budget. Its `units` field has the `limit`, `reserved`, `spent` and `left` amounts of each unit.

        Args:
            budget_id: The budget's name.
            split: Add `spending`, which divides this period and the previous one by task type and model. A budget with `each`
                also gets the sum of its `customers`.

        Raises:
            NotFoundError: The budget does not exist.
        """
        if not split:
            return cast("responses.BudgetShown", await self._documents().get("budgets", budget_id))
        params = self._tenant_params(None) | {"include": "split"}
        shown: responses.BudgetShown = (await self.link.call("GET", f"/budgets/{segment(budget_id)}", params=params)).body
        return shown

    async def put_budget(
        self,
        budget_id: str,
        limits: Mapping[str, int | str] | None = None,
        *,
        parent: str | None = None,
        when_exhausted: str = "fail",
        period: str | None = None,
        timezone: str | None = None,
        each: Mapping[str, int | str] | None = None,
        split: bool = False,
    ) -> responses.BudgetShown:
        """Creates a budget or replaces its limits. Amounts that were already spent still count.

        Args:
            budget_id: The budget's name.
            limits: The limit of each unit, such as `{"tokens": 100_000, "money": "5.00 USD"}`.
            parent: A budget that is also charged for everything spent from this one.
            when_exhausted: With `fail`, tasks that do not fit into the budget fail. With `ask`, they wait, and the budget has a
                `question` until `answer_budget` is called.
            period: With `day`, `week` or `month`, spending returns to zero at each midnight, Monday or first of the month.
            timezone: The IANA time zone of the period, such as `Europe/Berlin`. Defaults to UTC.
            each: The limits of child budgets that are created on first use, such as `support/42` below `support`. They share
                their parent's `period` and `when_exhausted`. With `each`, `limits` is optional.
            split: Whether this budget and those below it record their spending by task type and model.
        """
        given = {"limits": dict(limits or {}), "parent": parent, "period": period, "timezone": timezone}
        given["each"] = None if each is None else dict(each)
        body: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
        if split:
            body["split"] = True
        return cast(
            "responses.BudgetShown",
            await self._documents().put(
                "budgets", budget_id, body | ({} if when_exhausted == "fail" else {"when_exhausted": when_exhausted})
            ),
        )

    async def reset_budget(self, budget_id: str) -> responses.BudgetShown:
        """Sets a budget's spent amounts to zero, and returns the budget. Its `previous_spent` has the amounts from before.

        Raises:
            NotFoundError: The budget does not exist.
        """
        path = f"/budgets/{segment(budget_id)}/reset"
        params = self._documents().tenant_params("budgets")
        shown: responses.BudgetShown = (await self.link.call("POST", path, params=params)).body
        return shown

    async def answer_budget(
        self, budget_id: str, raise_by: Mapping[str, int | str], *, question: int = 0
    ) -> responses.BudgetShown:
        """Answers the question of an exhausted budget by raising its limits, which resumes the waiting tasks.

        Args:
            budget_id: The budget's name.
            raise_by: The amount to add to the limit of each unit. With `{}`, the waiting tasks fail.
            question: The `id` of the question to answer. With 0, the current question is answered.

        Raises:
            ConflictError: The budget has no open question, or has a different one.
        """
        path = f"/budgets/{segment(budget_id)}/answer"
        body = {"raise_by": dict(raise_by), "question": question}
        params = self._documents().tenant_params("budgets")
        shown: responses.BudgetShown = (await self.link.call("POST", path, json=body, params=params)).body
        return shown

    async def quota(self, quota_id: str) -> responses.QuotaShown:
        """Returns a quota with its current usage. Raises NotFoundError if it does not exist."""
        return cast("responses.QuotaShown", await self._documents().get("quotas", quota_id))

    async def put_quota(
        self, quota_id: str, *, requests_per_minute: int = 0, tokens_per_minute: int = 0, concurrency: int = 0
    ) -> responses.QuotaShown:
        """Creates or replaces a quota, which limits the use of a provider by all agents together. A limit of 0 means no limit."""
        rates = {"requests_per_minute": requests_per_minute, "tokens_per_minute": tokens_per_minute}
        return cast(
            "responses.QuotaShown", await self._documents().put("quotas", quota_id, {**rates, "concurrency": concurrency})
        )
