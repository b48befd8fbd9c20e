"""Everything that the integrations may use of the agent beyond the public API. importlinter.toml allows them no other module.

It never hands out the replay engine or an attempt's state. It is not a public API.
"""

from taskquorum.agent.attempt.output import batch_s
from taskquorum.agent.context import current
from taskquorum.agent.exceptions import is_budget_exhausted
from taskquorum.agent.replay.branches import running_step
from taskquorum.agent.replay.call import Default, ElasticEstimate, ModelWork, Preview
from taskquorum.agent.replay.watching import ASSIGNMENTS, CONTEXT_VARIABLE
from taskquorum.agent.runtime.callers import StreamFuture, call_on, run_in_thread, running_loop, spawn
from taskquorum.agent.runtime.thread_pools import follow_submits, submitter
from taskquorum.agent.runtime.tracebacks import traceback_of
from taskquorum.agent.step_errors import provider_errors
from taskquorum.agent.step_errors.error_keys import KeyMask, masked_text
from taskquorum.agent.step_errors.provider_errors import STEP_ERROR, is_final
from taskquorum.agent.step_inputs.digests import short_digest
from taskquorum.agent.step_inputs.object_parts import CONTAINERS, is_scalar, parts_of
from taskquorum.agent.step_inputs.request_digests import Noted, bookkeeping, noted
from taskquorum.agent.steps.adapted_calls import (
    before_graph,
    before_unrecorded_tool,
    caution,
    check_may_run,
    digest_of,
    end_attempt,
    has_old_model_calls,
    is_fully_strict,
    is_local,
    is_rerun,
    may_wait_for_provider,
    note_old_model_call,
    note_provider_responded,
    report_loss,
    task_function,
)
from taskquorum.agent.steps.model_costs import (
    charge_job,
    charge_observed,
    expect_report,
    has_reserved_all_units,
    is_accounted_for,
    is_managed_by_step,
    note_job,
    records_newer_apis,
    warn,
)
from taskquorum.agent.steps.replies import (
    appended_count,
    has_acted_outside,
    has_changed_items,
    has_completed_effect,
    has_step,
    holding_text,
    is_attempt_ending,
    is_stopped,
    keeping_partial_work,
    outcome_count,
    send_output,
    session_reads,
    unreported_effects,
    waiting_for_provider,
    watching_ui,
)
from taskquorum.agent.steps.session import read_history
from taskquorum.agent.steps.session_reads import SessionReads

__all__ = [
    "ASSIGNMENTS",
    "CONTAINERS",
    "CONTEXT_VARIABLE",
    "STEP_ERROR",
    "Default",
    "ElasticEstimate",
    "KeyMask",
    "ModelWork",
    "Noted",
    "Preview",
    "SessionReads",
    "StreamFuture",
    "appended_count",
    "batch_s",
    "before_graph",
    "before_unrecorded_tool",
    "bookkeeping",
    "call_on",
    "caution",
    "charge_job",
    "charge_observed",
    "check_may_run",
    "current",
    "digest_of",
    "end_attempt",
    "expect_report",
    "follow_submits",
    "has_acted_outside",
    "has_changed_items",
    "has_completed_effect",
    "has_old_model_calls",
    "has_reserved_all_units",
    "has_step",
    "holding_text",
    "is_accounted_for",
    "is_attempt_ending",
    "is_budget_exhausted",
    "is_final",
    "is_fully_strict",
    "is_local",
    "is_managed_by_step",
    "is_rerun",
    "is_scalar",
    "is_stopped",
    "keeping_partial_work",
    "masked_text",
    "may_wait_for_provider",
    "note_job",
    "note_old_model_call",
    "note_provider_responded",
    "noted",
    "outcome_count",
    "parts_of",
    "provider_errors",
    "read_history",
    "records_newer_apis",
    "report_loss",
    "run_in_thread",
    "running_loop",
    "running_step",
    "send_output",
    "session_reads",
    "short_digest",
    "spawn",
    "submitter",
    "task_function",
    "traceback_of",
    "unreported_effects",
    "waiting_for_provider",
    "warn",
    "watching_ui",
]
