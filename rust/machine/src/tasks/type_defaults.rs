//! Gives a task the retry policy and the time limit that its agent has declared for the task's type.
//!
//! A task's own values win. The defaults are applied at every assignment, so a new version of an agent also changes them for the
//! tasks that are already queued.

use codec::command::RetryPolicy;
use codec::row::{AgentRow, TaskRow};

use crate::core::limits::DURATION_MS_MAX;
use crate::tasks::task::default_retry;

pub(crate) fn apply_defaults(row: &mut TaskRow, agent: &AgentRow) {
    let found = agent.defaults.binary_search_by(|defaults| defaults.task_type.cmp(&row.task_type));
    let defaults = found.ok().map(|at| &agent.defaults[at]);
    if defaults.is_none() && !row.has_agent_retry && !row.has_agent_run_ms {
        return;
    }
    (row.retry, row.run_ms) = own_settings(row);
    (row.has_agent_retry, row.has_agent_run_ms) = (false, false);
    let Some(defaults) = defaults else { return };
    if defaults.retry.is_some() && !row.has_retry && row.retry.as_ref().is_none_or(|retry| *retry == default_retry()) {
        (row.retry, row.has_agent_retry) = (defaults.retry.clone(), true);
    }
    if defaults.run_ms > 0 && row.run_ms == 0 {
        (row.run_ms, row.has_agent_run_ms) = (defaults.run_ms.min(DURATION_MS_MAX), true);
    }
}

/// Returns the `retry` and `run_ms` with which a task was submitted.
pub(crate) fn own_settings(row: &TaskRow) -> (Option<RetryPolicy>, u64) {
    let retry = if row.has_agent_retry { Some(default_retry()) } else { row.retry.clone() };
    (retry, if row.has_agent_run_ms { 0 } else { row.run_ms })
}
