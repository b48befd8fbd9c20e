"""The counts that the native node keeps for each task type (`rust/runtime/src/telemetry/usage.rs`)."""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

OTHER: Final = "(other)"
"""The name under which tenants, task types, models and units beyond the limits are added up."""
OUTCOMES: Final = ("completed", "failed", "cancelled", "skipped")


class Times(Struct):
    """A histogram. `counts` has one entry for each bucket, and is not cumulative."""

    counts: list[int] = []
    sum_us: int = 0


class ModelCounts(Struct):
    completed: int = 0
    failed: int = 0
    retries: int = 0
    duration_ms: int = 0
    waited_ms: int = 0
    cost: dict[str, int] = {}


class TypeCounts(Struct):
    """The counts of one task type. In `models`, the empty name has the steps and costs without a model."""

    outcomes: dict[str, int] = {}
    retries: int = 0
    warned: int = 0
    reused: int = 0
    duration: Times = field(default_factory=Times)
    run: Times = field(default_factory=Times)
    wait: Times = field(default_factory=Times)
    models: dict[str, ModelCounts] = {}


class TenantCounts(Struct):
    types: dict[str, TypeCounts]


class Exported(Struct):
    """Everything that this node has counted as the leader. `bounds_ms` has the upper bounds of the histograms' buckets."""

    bounds_ms: list[int]
    tenants: dict[str, TenantCounts]


class Day(Struct):
    """One tenant's counts for the latest day on which anything was counted. `day` is the number of days since 1970."""

    day: int
    is_partial: bool
    types: dict[str, TypeCounts]
