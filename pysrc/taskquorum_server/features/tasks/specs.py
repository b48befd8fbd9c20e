"""Converts one submitted task to the `TaskSpec` that a command carries."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from taskquorum.common.money import MONEY
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.features.conflicts.schema import check_patterns
from taskquorum_server.features.conflicts.shell_patterns import widened
from taskquorum_server.features.tasks.schema import CapabilityNeed, Requirements, RetryPolicy, TaskSubmit
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.units import basis_points, wall_us

DEFAULT_RETRY: Final = cmd.RetryPolicy(3, backoff_ms=200, factor_milli=2000, max_backoff_ms=60_000)


_COPIED_FIELDS: Final = tuple(
    field.name
    for field in msgspec.structs.fields(cmd.TaskSpec)
    if field.name in TaskSubmit.__struct_fields__ and not field.required and UNSET is not getattr(TaskSubmit("t"), field.name)
)
"""The fields that `task_spec` copies unchanged from the submitted task to the spec."""
SPEC_FIELDS: Final = frozenset(_COPIED_FIELDS) | {
    "task_type", "task_data", "priority", "requirements", "not_before", "deadline", "timeouts", "retry", "labels",
    "concurrency", "rate_limit", "gang", "hold_while_waiting",
    "reads", "writes", "conflict_policy", "protect_claims", "budget", "max_cost", "quotas", "negotiate",
}  # fmt: skip
"""The fields that `task_spec` applies. Its callers apply or reject the others (see `fields.py`)."""


def task_spec(
    task: TaskSubmit,
    task_id: str,
    dependencies: Sequence[str],
    base: str,
    priority: int = 0,
    labels: Mapping[str, str] | None = None,
    deadline: datetime | None = None,
) -> cmd.TaskSpec:
    """Converts a submitted task to a spec. `priority`, `labels` and `deadline` are the defaults from the task's graph."""
    if len(task.task_data) > PAYLOAD_BYTES_MAX:
        raise ProblemError(
            f"task_data has {len(task.task_data)} bytes, but the limit is {PAYLOAD_BYTES_MAX} bytes. Upload it as a blob "
            "(docs/guides/files.md)",
            status=413,
            code="payload_too_large",
            field=f"{base}/task_data",
        )
    copied = {name: getattr(task, name) for name in _COPIED_FIELDS}
    spec = cmd.TaskSpec(
        task_id, task.task_type, task.task_data, retry_policy(task.retry), **{**copied, "dependencies": dependencies}
    )
    spec.priority = priority if task.priority is UNSET else task.priority
    spec.has_priority = task.priority == 0
    spec.has_retry = task.retry is not UNSET and spec.retry == DEFAULT_RETRY
    if task.requirements is not UNSET:
        spec.requirements = requirements(task.requirements)
    spec.start = _start(task, base)
    spec.sharing = _sharing(task, base)
    spec.releases_while_waiting = not task.hold_while_waiting
    if task.not_before is not UNSET:
        spec.not_before_wall_us = wall_us(task.not_before)
    effective_deadline = deadline if task.deadline is UNSET else task.deadline
    if effective_deadline is not None:
        spec.deadline_wall_us = wall_us(effective_deadline)
    if task.timeouts is not UNSET:
        spec.queue_ms, spec.run_ms, spec.total_ms = msgspec.structs.astuple(task.timeouts)
    spec.labels = merged_labels(labels or {}, task.labels) if task.labels else labels or {}
    return spec


def merged_labels(inherited: Mapping[str, str], own: Mapping[str, str]) -> dict[str, str]:
    """Returns both sets of labels. For a key that is in both, the value in `own` is used."""
    labels = {**inherited, **own}
    if "traceparent" in own and "tracestate" not in own and own["traceparent"] != inherited.get("traceparent"):
        labels.pop("tracestate", None)  # A tracestate is valid only with the traceparent that it was sent with.
    return labels


def _start(task: TaskSubmit, base: str) -> cmd.StartRules | None:
    if task.concurrency is task.rate_limit is task.gang is UNSET:
        return None
    rules = cmd.StartRules()
    if task.concurrency is not UNSET:
        rules.concurrency = cmd.Concurrency(task.concurrency.key, task.concurrency.max)
    if task.rate_limit is not UNSET:
        rules.rate_limit = cmd.RateLimit(task.rate_limit.key, task.rate_limit.per_minute)
    if task.gang is not UNSET:
        if task.negotiate is not UNSET:
            raise InvalidError(
                "a task in a gang cannot use negotiate, because a gang's tasks must start together. Remove one of the two fields",
                field=f"{base}/negotiate",
            )
        if task.reuse:
            raise InvalidError(
                "a task in a gang cannot use reuse, because the others would wait for it to start. Remove one of the two fields",
                field=f"{base}/reuse",
            )
        if task.concurrency is not UNSET and task.gang.size > task.concurrency.max:
            raise InvalidError(
                f"a gang of {task.gang.size} tasks could never start with a concurrency.max of {task.concurrency.max}. "
                "Raise the limit, or use a smaller gang",
                field=f"{base}/gang/size",
            )
        rules.gang = cmd.Gang(task.gang.id, task.gang.size)
    return rules


def cost_limits(max_cost: int | Mapping[str, int] | UnsetType) -> Mapping[str, int]:
    """Returns a `max_cost` as a limit for each unit. A single amount stands for money."""
    if max_cost is UNSET:
        return {}
    return {MONEY: max_cost} if isinstance(max_cost, int) else max_cost


def _claims(patterns: Sequence[str], at: str) -> Sequence[str]:
    return patterns and check_patterns(widened(check_patterns(patterns, at)), at)


def _sharing(task: TaskSubmit, base: str) -> cmd.Sharing | None:
    is_plain = task.conflict_policy is task.budget is task.max_cost is task.quotas is task.negotiate is UNSET
    if is_plain and task.protect_claims is UNSET and not (task.reads or task.writes):
        return None
    reads, writes = (_claims(getattr(task, name), f"{base}/{name}") for name in ("reads", "writes"))
    shared = cmd.Sharing(reads=reads, writes=writes, max_cost=cost_limits(task.max_cost))
    if task.conflict_policy is not UNSET:
        shared.rule = task.conflict_policy
    if task.protect_claims is not UNSET:
        shared.protects_claims = task.protect_claims
    if task.budget is not UNSET:
        shared.budget = task.budget
    if task.quotas is not UNSET:
        shared.quotas = task.quotas
    if task.negotiate is not UNSET:
        shared.negotiate = cmd.Negotiate(
            task.negotiate.about, round_ms=task.negotiate.round_ms, unwanted=task.negotiate.otherwise
        )
    return shared


def requirements(needs: Requirements) -> cmd.Requirements:
    """Converts a task's requirements to their command form."""
    capabilities = {
        dimension: cmd.CapabilityNeed(min_bp=basis_points(need.min), weight_milli=round(need.weight * 1000))
        if isinstance(need, CapabilityNeed)
        else cmd.CapabilityNeed(min_bp=basis_points(need))
        for dimension, need in needs.capabilities.items()
    }
    return cmd.Requirements(capabilities=capabilities, resources=needs.resources, labels=needs.labels)


def stored_requirements(shown: Mapping[str, Any]) -> dict[str, Any]:
    """Converts the requirements in a stored task's JSON back to their command form."""
    capabilities = {
        dimension: {"min_bp": basis_points(need["min"]), "weight_milli": round(need["weight"] * 1000)}
        for dimension, need in shown["capabilities"].items()
    }
    return {**shown, "capabilities": capabilities}


def retry_policy(policy: RetryPolicy | UnsetType) -> cmd.RetryPolicy:
    """Converts a retry policy to its command form."""
    if policy is UNSET:
        return DEFAULT_RETRY
    factor_milli = round(policy.factor * 1000)
    max_backoff_ms = policy.max_backoff_ms
    if max_backoff_ms is UNSET:
        max_backoff_ms = max(DEFAULT_RETRY.max_backoff_ms, policy.backoff_ms)
    return cmd.RetryPolicy(
        policy.max_attempts,
        backoff_ms=policy.backoff_ms,
        factor_milli=factor_milli,
        max_backoff_ms=max_backoff_ms,
        non_retryable=policy.non_retryable,
    )
