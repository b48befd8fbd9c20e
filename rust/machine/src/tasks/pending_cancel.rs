//! Cancels a large tree of tasks over several commands, so that no command holds the whole tree in memory.
//!
//! When a command reaches its work limit, each remaining child gets a [`PendingCancelRow`], whose timer is due immediately. The
//! command that handles the timer cancels the child and its descendants. Until then the child behaves like a task that was asked
//! to stop, except that the end of its dependencies neither starts nor fails it.

use codec::TaskId;
use codec::command::Cancel;
use codec::row::{PendingCancelRow, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::state::entities::Entity;

impl Entity for PendingCancelRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.since_cluster_us)
    }
}

impl ApplyContext<'_> {
    /// Kills a live child task and its descendants. If this command has reached its work limit, a later command kills them
    /// instead.
    pub(crate) fn kill_child(&mut self, child: TaskId, reason: &str) -> ApplyResult {
        if !self.has_had_its_portion() {
            return self.cancel_now(child, reason);
        }
        self.cancel_later(child, PendingCancelRow { kill_reason: reason.to_owned(), ..PendingCancelRow::default() });
        Ok(())
    }

    /// Kills the task's live children for which `is_meant` returns true. To save memory, the rows of the other children are only
    /// inspected and are not loaded into the command's working set.
    pub(crate) fn kill_children(
        &mut self,
        parent: TaskId,
        reason: &str,
        is_meant: impl Fn(&Self, TaskId, &TaskRow) -> bool,
    ) -> ApplyResult {
        for child in self.live_children(parent)? {
            let meant = match self.tasks.get(&child) {
                Some(edit) => is_meant(self, child, &edit.row),
                None => self.machine.row(child).is_some_and(|row| is_meant(self, child, &row)),
            };
            if meant {
                self.kill_child(child, reason)?;
            }
        }
        Ok(())
    }

    /// Schedules a task to be cancelled by a later command. A pending kill is never downgraded to a graceful cancellation.
    pub(crate) fn cancel_later(&mut self, id: TaskId, row: PendingCancelRow) {
        let pending = self.state.entity::<PendingCancelRow>(&id.0);
        if pending.is_none_or(|pending| pending.kill_reason.is_empty() && !row.kill_reason.is_empty()) {
            self.state.upsert(id.to_vec(), PendingCancelRow { since_cluster_us: self.state.cluster_us, ..row });
        }
    }

    pub(crate) fn has_pending_cancel(&self, id: TaskId) -> bool {
        self.state.entity::<PendingCancelRow>(&id.0).is_some()
    }

    /// Performs a cancellation that an earlier command postponed, unless the task has since ended.
    pub(crate) fn resume_cancel(&mut self, name: &[u8]) -> ApplyResult {
        let (Some(pending), Ok(id)) = (self.state.entity::<PendingCancelRow>(name), TaskId::from_slice(name)) else {
            return Ok(());
        };
        self.state.delete::<PendingCancelRow>(name.to_vec());
        if !self.is_live(id) {
            Ok(())
        } else if pending.kill_reason.is_empty() {
            self.cancel_tree(id, &Cancel { task_id: id.to_vec(), kill: false, grace_ms: pending.grace_ms })
        } else {
            self.cancel_now(id, &pending.kill_reason)
        }
    }
}
