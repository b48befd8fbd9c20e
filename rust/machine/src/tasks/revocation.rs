//! Revokes attempts at the scheduler's request, for preemption, rebalancing or draining.
//!
//! The scheduler decides whether a revocation is worthwhile. Regardless of the leader, the state machine ensures that the request
//! names the task's current attempt, that the attempt is not inside an effect, and that no task is revoked twice within a minute.
//! The checkpoint is kept, and no failure is counted.

use codec::command::{Revocation, Revoke, RevokeReason};
use codec::row::Status;
use codec::{Outcome, TaskId};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::MOVE_PAUSE_US;
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    pub(crate) fn revoke_attempts(&mut self, command: &Revoke) -> ApplyResult<Outcome> {
        let mut stale = 0;
        for item in &command.items {
            stale += usize::from(!self.revoke_item(item)?);
        }
        let detail = if stale > 0 { format!("{stale} of {} items were stale", command.items.len()) } else { String::new() };
        Ok(Outcome { detail, ..Outcome::accepted(self.state.revision) })
    }

    fn revoke_item(&mut self, item: &Revocation) -> ApplyResult<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        let Ok(reason) = RevokeReason::try_from(item.reason) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        // Never move a task that has added children, because revoking its attempt would cancel them.
        let held = matches!(status_of(row), Status::Assigned | Status::Running) && row.join.is_none();
        let rested = row.moved_cluster_us == 0 || cluster_us >= row.moved_cluster_us + MOVE_PAUSE_US;
        let is_in_effect = row.steps.as_ref().is_some_and(|steps| steps.open_effects > 0);
        if !held || !rested || is_in_effect || row.epoch != item.epoch || row.assigned_agent_id != item.agent_id {
            return Ok(false);
        }
        row.moved_cluster_us = cluster_us.max(1);
        self.revoke_attempt(id, reason.name())?;
        Ok(true)
    }
}
