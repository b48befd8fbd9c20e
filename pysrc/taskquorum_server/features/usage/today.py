"""Serves a tenant's totals for the current UTC day."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
from msgspec import Struct

from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.features.usage.counts import OTHER, OUTCOMES, Day, ModelCounts, Times, TypeCounts
from taskquorum_server.http.call import Call

DAY_S: Final = 86_400
_decode: Final = msgspec.json.Decoder(Day).decode


class UsageTotals(Struct):
    """Tasks by final status, retried attempts, and cost by unit.

    A duration runs from a task's submission to its final status, and a wait from its being ready to its assignment.
    """

    completed: int
    failed: int
    cancelled: int
    skipped: int
    retries: int
    mean_duration_ms: float | None
    mean_wait_ms: float | None
    cost: dict[str, int]


class TaskTypeUsage(UsageTotals):
    task_type: str


class ModelUsage(Struct):
    """The steps that called one model. `calls` includes the `failed` ones."""

    model: str
    calls: int
    failed: int
    retries: int
    mean_duration_ms: float | None
    cost: dict[str, int]


class Usage(Struct):
    """A tenant's totals since midnight UTC. Money is in millionths of `currency`.

    `complete` is false if the responding node has not counted the whole day (docs/reference/metrics.md).
    """

    tenant: str
    since: datetime
    complete: bool
    currency: str
    total: UsageTotals
    task_types: list[TaskTypeUsage]
    models: list[ModelUsage]


def get_usage(call: Call) -> None:
    """Returns today's outcomes, times and costs, in total, by task type and by model."""
    tenant = call.query.get("tenant", DEFAULT_TENANT)

    def show() -> None:
        usage = summarize(tenant, _decode(call.state.usage(tenant)), time.time(), call.currency())
        call.answer(200, msgspec.json.encode(usage), b"application/json")

    call.read(show)


def summarize(tenant: str, counted: Day, now_s: float, currency: str) -> Usage:
    """Adds up a day's counts. Counts of an earlier day mean that nothing has happened yet today."""
    if counted.day < now_s // DAY_S:
        counted = Day(int(now_s // DAY_S), False, {})
    elif tenant == OTHER:  # The counts under this name include those of other tenants.
        counted = Day(counted.day, True, {})
    by_model: defaultdict[str, list[ModelCounts]] = defaultdict(list)
    for counts in counted.types.values():
        for model, of_model in counts.models.items():
            by_model[model].append(of_model)
    task_types = [TaskTypeUsage(**_totals([counts]), task_type=name) for name, counts in counted.types.items()]
    models = [_model(name, parts) for name, parts in by_model.items() if name]
    return Usage(
        tenant,
        datetime.fromtimestamp(counted.day * DAY_S, UTC),
        not counted.is_partial,
        currency,
        UsageTotals(**_totals(counted.types.values())),
        sorted(task_types, key=lambda row: (_costliest_first(row.cost), -row.completed - row.failed)),
        sorted(models, key=lambda row: (_costliest_first(row.cost), -row.calls)),
    )


def _costliest_first(cost: dict[str, int]) -> tuple[int, int]:
    return -cost.get("money", 0), -cost.get("tokens", 0)


def _totals(types: Collection[TypeCounts]) -> dict[str, Any]:
    return {
        **{status: sum(counts.outcomes.get(status, 0) for counts in types) for status in OUTCOMES},
        "retries": sum(counts.retries for counts in types),
        "mean_duration_ms": _mean_ms([counts.duration for counts in types]),
        "mean_wait_ms": _mean_ms([counts.wait for counts in types]),
        "cost": _cost(of_model for counts in types for of_model in counts.models.values()),
    }


def _model(name: str, parts: list[ModelCounts]) -> ModelUsage:
    calls = sum(part.completed + part.failed for part in parts)
    mean_ms = round(sum(part.duration_ms for part in parts) / calls, 3) if calls else None
    return ModelUsage(name, calls, sum(part.failed for part in parts), sum(part.retries for part in parts), mean_ms, _cost(parts))


def _mean_ms(histograms: list[Times]) -> float | None:
    count = sum(sum(times.counts) for times in histograms)
    return round(sum(times.sum_us for times in histograms) / count / 1000, 3) if count else None


def _cost(parts: Iterable[ModelCounts]) -> dict[str, int]:
    total: Counter[str] = Counter()
    for part in parts:
        total.update(part.cost)
    return dict(total)
