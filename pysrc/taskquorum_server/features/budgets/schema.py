"""Shapes of budgets and quotas: what a `PUT` takes, and what answers show."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum_server._native import BUDGET_UNITS_MAX, QUOTA_RATE_MAX
from taskquorum_server.http.field_types import (
    Amount,
    Costs,
    Epoch,
    Name,
)

Rate = Annotated[int, Meta(ge=0, le=QUOTA_RATE_MAX)]


class BudgetPut(Struct, forbid_unknown_fields=True):
    """Most that may be spent, by unit: `tokens`, `money` in millionths, `calls` or any other name. What is spent of a budget is
    spent of its `parent` too. `when_exhausted`: tasks that do not fit fail, or wait while the budget asks for more."""

    limits: Annotated[dict[Name, Amount], Meta(min_length=1, max_length=BUDGET_UNITS_MAX)]
    parent: Name | UnsetType = UNSET
    when_exhausted: Literal["fail", "ask"] = "fail"


class BudgetAnswer(Struct, forbid_unknown_fields=True):
    """`raise_by` is added to the limits; with `{}` the tasks that wait fail. With the question's id, a repeat raises nothing."""

    raise_by: Annotated[dict[Name, Amount], Meta(max_length=BUDGET_UNITS_MAX)]
    question: Amount = 0


class QuotaPut(Struct, forbid_unknown_fields=True):
    """What a provider allows to all agents together; 0 is no bound."""

    requests_per_minute: Rate = 0
    tokens_per_minute: Rate = 0
    concurrency: Rate = 0


class SpendBody(Struct, forbid_unknown_fields=True):
    """What the attempt (agent_id, epoch) needs on top of what is reserved for it."""

    agent_id: Name
    epoch: Epoch
    cost: Annotated[Costs, Meta(min_length=1)]


# ---- answers -------------------------------------------------------------------------------------


class BudgetUnit(Struct):
    """`left` is below zero when more was spent than there was."""

    limit: int
    reserved: int
    spent: int
    left: int


class BudgetQuestion(Struct):
    """The first task that waits lacks `missing` of `unit`."""

    id: int
    unit: str
    missing: int
    asked_at: datetime


class BudgetShown(Struct, kw_only=True):
    id: str
    tenant: str
    parent: str | None
    units: dict[str, BudgetUnit]
    when_exhausted: Literal["fail", "ask"]
    question: BudgetQuestion | UnsetType = UNSET
    version: int
    revision: int


class QuotaUse(Struct):
    """Of the calls that have ended in this minute."""

    requests: int
    tokens: int


class QuotaShown(QuotaPut, kw_only=True):
    """`running` tasks and steps have it; its provider takes nothing before `closed_until`."""

    id: str
    tenant: str
    running: int
    this_minute: QuotaUse
    closed_until: datetime | None
    version: int
    revision: int
