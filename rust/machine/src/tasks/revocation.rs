//! What the policy takes back from agents that run it: preempted, rebalanced or drained attempts.
//!
//! Whether it pays is the policy's judgement. What always holds, whoever leads: the item names the attempt that holds the
//! task, and no task is taken back twice within a minute. The checkpoint stays, and nothing counts as a failure.

use codec::command::{Revocation, Revoke, RevokeReason};
use codec::row::Status;
use codec::{Outcome, TaskId};

use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::MOVE_PAUSE_US;
use crate::tasks::task::status_of;

impl ApplyContext<'_> {
    pub(crate) fn revoke_attempts(&mut self, command: &Revoke) -> Step<Outcome> {
        let mut stale = 0;
        for item in &command.items {
            stale += usize::from(!self.revoke_item(item)?);
        }
        let detail = if stale > 0 { format!("{stale} of {} items were stale", command.items.len()) } else { String::new() };
        Ok(Outcome { detail, ..Outcome::accepted(self.state.revision) })
    }

    fn revoke_item(&mut self, item: &Revocation) -> Step<bool> {
        let Ok(id) = TaskId::from_slice(&item.task_id) else { return Ok(false) };
        let Ok(reason) = RevokeReason::try_from(item.reason) else { return Ok(false) };
        if !self.machine.tasks.contains_key(&id) {
            return Ok(false);
        }
        let cluster_us = self.state.cluster_us;
        let row = self.task(id)?;
        // What the attempt has added would go with it: that is never worth a better place.
        let held = matches!(status_of(row), Status::Assigned | Status::Running) && row.join.is_none();
        let rested = row.moved_cluster_us == 0 || cluster_us >= row.moved_cluster_us + MOVE_PAUSE_US;
        if !held || !rested || row.epoch != item.epoch || row.assigned_agent_id != item.agent_id {
            return Ok(false);
        }
        row.moved_cluster_us = cluster_us.max(1);
        self.revoke_attempt(id, reason.name())?;
        Ok(true)
    }
}
