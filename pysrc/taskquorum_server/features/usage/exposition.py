"""Renders the counts by task type in the Prometheus text format.

The lines are written directly, because there can be many thousands and `prometheus_client` creates several objects for each.
"""

from __future__ import annotations

from itertools import accumulate
from typing import Final

import msgspec

from taskquorum.common.money import MONEY
from taskquorum_server.features.usage.counts import OTHER, OUTCOMES, Exported, ModelCounts, TenantCounts, TypeCounts

_FAMILIES: Final = {
    "task_outcomes_total": ("counter", "Number of tasks that reached each final status"),
    "task_retries_total": ("counter", "Number of attempts that failed or were lost, after which the task ran again"),
    "tasks_with_warnings_total": ("counter", "Number of tasks that have received at least one warning"),
    "tasks_reused_total": ("counter", "Number of tasks that completed with the result of an equal task"),
    "task_duration_seconds": ("histogram", "Time from the submission of a task until its final status"),
    "task_run_seconds": ("histogram", "Time from the start of an attempt until its end"),
    "task_wait_seconds": ("histogram", "Time from a task being ready until its assignment to an agent"),
    "task_cost_total": ("counter", "Cost charged to tasks and their steps. Money is in whole units of the cluster's currency"),
    "steps_total": ("counter", "Number of steps that completed or failed"),
    "step_retries_total": ("counter", "Number of times that a step's function was called again within an attempt"),
    "step_duration_seconds_total": ("counter", "Total duration of the steps, including their retries and waits"),
    "step_wait_seconds_total": ("counter", "Total time that steps waited for a quota, a budget or a retry"),
}
_decode: Final = msgspec.json.Decoder(Exported).decode
_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


def exposition(counts: bytes, prefix: str) -> bytes:
    """Returns the metrics for the JSON of `Native.usage`, with `prefix` before each name."""
    exported = _decode(counts)
    bounds = [*(repr(ms / 1000) for ms in exported.bounds_ms), "+Inf"]
    # The overflow series always exist, so every node exports every metric name from the start.
    overflow = exported.tenants.setdefault(OTHER, TenantCounts({})).types.setdefault(OTHER, TypeCounts())
    overflow.models.setdefault(OTHER, ModelCounts()).cost.setdefault(OTHER, 0)
    samples: dict[str, list[str]] = {name: [] for name in _FAMILIES}
    for tenant, of_tenant in exported.tenants.items():
        for task_type, of_type in of_tenant.types.items():
            labels = f'tenant="{tenant.translate(_ESCAPES)}",task_type="{task_type.translate(_ESCAPES)}"'
            _add_type(samples, labels, of_type, bounds)
            for model, of_model in of_type.models.items():
                _add_model(samples, f'{labels},model="{model.translate(_ESCAPES)}"', of_model)
    parts = []
    for name, (kind, description) in _FAMILIES.items():
        full = prefix + name
        parts.append(f"# HELP {full} {description}\n# TYPE {full} {kind}\n{full}" + f"\n{full}".join(samples[name]) + "\n")
    return "".join(parts).encode()


def _add_type(samples: dict[str, list[str]], labels: str, counts: TypeCounts, bounds: list[str]) -> None:
    samples["task_outcomes_total"] += (f'{{{labels},status="{one}"}} {counts.outcomes.get(one, 0)}' for one in OUTCOMES)
    samples["task_retries_total"].append(f"{{{labels}}} {counts.retries}")
    samples["tasks_with_warnings_total"].append(f"{{{labels}}} {counts.warned}")
    samples["tasks_reused_total"].append(f"{{{labels}}} {counts.reused}")
    for name, times in (("duration", counts.duration), ("run", counts.run), ("wait", counts.wait)):
        totals = list(accumulate(times.counts or [0] * len(bounds)))
        lines = samples[f"task_{name}_seconds"]
        lines += (f'_bucket{{{labels},le="{bound}"}} {total}' for bound, total in zip(bounds, totals, strict=True))
        lines += (f"_count{{{labels}}} {totals[-1]}", f"_sum{{{labels}}} {times.sum_us / 1e6}")


def _add_model(samples: dict[str, list[str]], labels: str, counts: ModelCounts) -> None:
    for unit, amount in counts.cost.items():
        shown = amount / 1e6 if unit == MONEY else amount
        samples["task_cost_total"].append(f'{{{labels},unit="{unit.translate(_ESCAPES)}"}} {shown}')
    for status, count in (("completed", counts.completed), ("failed", counts.failed)):
        samples["steps_total"].append(f'{{{labels},status="{status}"}} {count}')
    samples["step_retries_total"].append(f"{{{labels}}} {counts.retries}")
    samples["step_duration_seconds_total"].append(f"{{{labels}}} {counts.duration_ms / 1000}")
    samples["step_wait_seconds_total"].append(f"{{{labels}}} {counts.waited_ms / 1000}")
