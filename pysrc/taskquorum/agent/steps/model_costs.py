"""Charges model requests, and says whether a step covers their cost."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b

from taskquorum.agent.context import Context
from taskquorum.agent.runtime.callers import call_on


def warn(context: Context, code: str, message: str) -> None:
    context._state.warnings.warn(code, message)


def charge_observed(context: Context, cost: Mapping[str, int]) -> bool:
    """Charges a request that was sent outside a recorded model call. Returns whether it was sent inside a step."""
    context._state.add_cost(cost, is_observed=True)
    if (step := context._state.step) is not None and context.budget_units and not (step.work and step.work.estimate):
        reason = f"the step {step.name!r} sends a model request without a reservation, which is charged only if the step ends"
        warn(
            context, "cost_not_bounded", f"{reason}. Give the step an estimate, or use a durable client or record_model_calls()."
        )
    return step is not None


def is_managed_by_step(context: Context) -> bool:
    """Returns whether an enclosing step reserves for its own requests or retries them."""
    step = context._state.step
    while step is not None and not (step.work and (step.work.estimate or step.work.quota or step.work.retry)):
        step = step.outer
    return step is not None


def is_accounted_for(context: Context) -> bool:
    """Returns whether the calling code runs inside a step that covers the cost of a model call.

    If the task has no budget, any step counts. Otherwise, the step or an enclosing step must have an estimate.
    """
    step = context._state.step
    while step is not None and context.budget_units and not (step.work and step.work.estimate):
        step = step.outer
    return step is not None


def has_reserved_all_units(context: Context) -> bool:
    """Returns whether an enclosing step has an estimate in every limited unit, and has not used it up."""
    step = context._state.step
    while step is not None:
        estimate = (step.work.estimate if step.work else None) or {}
        if all(estimate.get(unit, 0) > step.cost.get(unit, 0) for unit in context.budget_units):
            return True
        step = step.outer
    return False


def records_newer_apis(context: Context) -> bool:
    """Returns whether this task records its requests to Gemini's Interactions API and Bedrock's Converse API as steps.

    The first such request decides, and the decision is saved in the journal for later attempts. If a replay reaches such a
    request and finds no saved decision, the task began under an older release that did not record these requests, so the result
    is False.
    """
    replay = context._state.ensure_replay()
    if (is_recorded := replay.history.notes.get("newer_apis")) is None:
        is_recorded = not replay.is_replaying
        call_on(replay.loop, lambda: replay.journal.note(newer_apis=is_recorded))
    return is_recorded


def expect_report(context: Context) -> None:
    """Notes that the code around the running step may report the step's cost once more, because it does not know of the step."""
    if (step := context._state.step) is not None:
        step.may_be_reported = True


def note_job(context: Context, job_id: str, charged: Mapping[str, int]) -> None:
    """Notes that the running step has started a job at the provider, whose usage is reported only when it has finished."""
    if (step := context._state.step) is not None:
        step.extra_notes["job"] = [_key(job_id), dict(charged)]


def charge_job(context: Context, job_id: str, cost: Mapping[str, int]) -> None:
    """Charges the part of a finished job's cost that its step has not paid. Does nothing for a job of another task."""
    replay = context._state.replay
    key = _key(job_id)
    for entry in [] if replay is None else list(replay.history.entries.values()):
        noted, charged = entry.notes.get("job") or ("", dict[str, int]())
        if replay is not None and noted == key:
            rest = {unit: max(0, amount - charged.get(unit, 0)) for unit, amount in cost.items()}
            call_on(replay.loop, replay.recording.charge_later, entry.id, key, rest)


def _key(job_id: str) -> str:
    return blake2b(job_id.encode(errors="replace"), digest_size=16).hexdigest()
