"""Request and response schemas for budgets and quotas."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum_server._native import BUDGET_UNITS_MAX, QUOTA_RATE_MAX
from taskquorum_server.http.field_types import (
    MONEY_AS_TEXT,
    Amount,
    Costs,
    Epoch,
    Limits,
    Name,
)

Rate = Annotated[int, Meta(ge=0, le=QUOTA_RATE_MAX)]


class BudgetPut(Struct, forbid_unknown_fields=True):
    """A budget's spending limits.

    `limits` maps a unit to its maximum. A unit is `tokens`, `money`, `calls` or any other name. Money is an amount such as `"5.00
    USD"`, or an integer number of millionths. Spending also counts against the `parent` budget. `when_exhausted` decides whether
    tasks that exceed the budget fail (`fail`), or wait while the budget's owner is asked for more (`ask`).

    With a `period`, the spent amounts return to zero at each midnight, Monday or first of the month in `timezone` (default: UTC).

    `each` sets the limits of child budgets that are created on first use. If this budget is `support`, any name such as
    `support/42` becomes a child with those limits and the same period. With `each`, `limits` is optional.

    With `split`, this budget and those below it record their spending by task type and model.
    """

    limits: Annotated[dict[Name, Amount], Meta(max_length=BUDGET_UNITS_MAX), MONEY_AS_TEXT] | UnsetType = UNSET
    parent: Name | UnsetType = UNSET
    when_exhausted: Literal["fail", "ask"] = "fail"
    period: Literal["day", "week", "month"] | UnsetType = UNSET
    timezone: Name | UnsetType = UNSET
    each: Limits | UnsetType = UNSET
    split: bool = False


class BudgetAnswer(Struct, forbid_unknown_fields=True):
    """The answer to an exhausted budget's question.

    `raise_by` is added to the limits; with `{}` the waiting tasks fail. Set `question` to the question's id so that a retry does
    not raise the limits twice.
    """

    raise_by: Annotated[dict[Name, Amount], Meta(max_length=BUDGET_UNITS_MAX), MONEY_AS_TEXT]
    question: Amount = 0


class QuotaPut(Struct, forbid_unknown_fields=True):
    """A provider's rate limits, shared by all agents. 0 means no limit."""

    requests_per_minute: Rate = 0
    tokens_per_minute: Rate = 0
    concurrency: Rate = 0


class SpendBody(Struct, forbid_unknown_fields=True):
    """The additional cost to reserve for the attempt identified by `agent_id` and `epoch`."""

    agent_id: Name
    epoch: Epoch
    cost: Annotated[Costs, Meta(min_length=1)]


# ---- responses ----


class BudgetUnit(Struct):
    """A budget's usage of one unit. `left` is negative if the budget was overspent."""

    limit: int
    reserved: int
    spent: int
    left: int


class BudgetQuestion(Struct):
    """An exhausted budget's request for more. The first waiting task needs `missing` more of `unit`."""

    id: int
    unit: str
    missing: int
    asked_at: datetime


class SpendingLine(Struct):
    """`model` is null for costs outside model calls."""

    task_type: str
    model: str | None
    spent: dict[str, int]


class PeriodSpending(Struct):
    """`other` is the part of `total` that was spent before the split began, or did not fit into the 32 lines."""

    total: dict[str, int]
    lines: list[SpendingLine]
    other: dict[str, int]


class Spending(Struct):
    """The spending since the last renewal or reset, and that of the period before."""

    current: PeriodSpending
    previous: PeriodSpending


class CustomersSpending(Spending):
    """The sum of the `count` budgets below a budget with `each`. `complete` is false if there were too many to add up."""

    count: int
    complete: bool


class BudgetShown(Struct, kw_only=True):
    id: str
    tenant: str
    parent: str | None
    units: dict[str, BudgetUnit]
    each: dict[str, int] | UnsetType = UNSET
    automatic: bool | UnsetType = UNSET
    """True if the budget's limits come from the `each` field of its parent budget. Such a budget has `version` 0 until a task
    uses it.
    """
    currency: str | UnsetType = UNSET
    """The cluster's currency. Present only if the budget limits money."""
    when_exhausted: Literal["fail", "ask"]
    period: Literal["day", "week", "month"] | UnsetType = UNSET
    timezone: str | UnsetType = UNSET
    renews_at: datetime | UnsetType = UNSET
    previous_spent: dict[str, int] | UnsetType = UNSET
    """The amounts that had been spent when the budget was last renewed or reset."""
    split: bool | UnsetType = UNSET
    spending: Spending | UnsetType = UNSET
    """Present only with `include=split`."""
    customers: CustomersSpending | UnsetType = UNSET
    """Present only with `include=split`, for a budget with `each`."""
    question: BudgetQuestion | UnsetType = UNSET
    version: int
    revision: int


class TaskCost(Struct, kw_only=True):
    """The cost of a task by unit, including all of its attempts and steps. Money is in millionths of `currency`.

    `own` is the cost of the task alone, and `total` includes the descendants that retention has not deleted. `tasks` is the
    number of tasks that were added up. If there are more than 20,000, `complete` is false and `total` covers only a part of them.
    `max_cost` is the state of the task's limit, if it has one.
    """

    task_id: str
    currency: str
    total: dict[str, int]
    own: dict[str, int]
    tasks: int
    complete: bool
    reused: int | UnsetType = UNSET
    """Number of tasks that have taken the result of an equal task. `saved` is what those results had cost."""
    saved: dict[str, int] | UnsetType = UNSET
    max_cost: dict[str, BudgetUnit] | UnsetType = UNSET


class QuotaUse(Struct):
    """Usage by the model calls that finished in the current minute."""

    requests: int
    tokens: int


class QuotaShown(QuotaPut, kw_only=True):
    """A quota and its usage.

    `running` is the number of tasks and steps that currently hold the quota. The provider accepts no requests before
    `closed_until`.
    """

    id: str
    tenant: str
    running: int
    this_minute: QuotaUse
    closed_until: datetime | None
    version: int
    revision: int
