//! Runs a task once more if it is cancelled while it waits or before a retry, so that its function can clean up.
//!
//! The task ends as cancelled within the grace period, whether or not an agent takes it and regardless of budgets, quotas and
//! pauses (invariants.md: cancelled-task-ends). It goes through the queue like any other task, so the attempt has the resources
//! that it needs. After the cancellation, only that attempt changes the task's journal.

use codec::TaskId;
use codec::row::{EventKind, JOURNAL_LABEL, Status, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::steps::rows::{end_function, require_label};
use crate::tasks::task::status_of;

/// Returns whether a cancelled task that is not on an agent should run once more, so that its function can clean up. A parked
/// task never does, because running it crashes agents.
pub(super) fn deserves_last_attempt(row: &TaskRow) -> bool {
    status_of(row) != Status::Parked && row.steps.as_ref().is_some_and(|steps| steps.may_clean_up)
}

impl ApplyContext<'_> {
    pub(crate) fn give_last_attempt(&mut self, id: TaskId, grace_until_cluster_us: u64) -> ApplyResult {
        let row = self.task(id)?;
        (row.cancel_requested, row.grace_until_cluster_us) = (true, grace_until_cluster_us);
        end_function(row);
        // Require an agent of a recent release. An older agent would not notice that the task is cancelled, and would continue
        // the work instead of cleaning up.
        require_label(row, JOURNAL_LABEL);
        if let Some(steps) = &mut row.steps {
            // Drop the budget that was requested for the task's next step. The task is cancelled, so that step will not run.
            steps.needs.clear();
        }
        self.make_ready(id, "cancelled")
    }

    /// Moves a cancelled task to `Cancelling` when its agent first reports on the extra attempt in which the task cleans up.
    /// Until then the task stays `Assigned`, so that it can be reassigned if the agent never picks it up.
    pub(super) fn start_last_attempt(&mut self, id: TaskId) -> ApplyResult {
        self.mark_started(id)?;
        self.transition(id, Status::Cancelling, EventKind::TaskCancelling, "")
    }
}
