//! Updates the tasks that depend on a task that has ended. Each command handles a limited number of them, so that other commands
//! are only briefly delayed.
//!
//! Each time a task ends, each of its dependents is updated exactly once. A dependent that was submitted or assigned later has
//! already taken the task's final status into account. Retention never deletes a task that a live task depends on, so that status
//! can still be read.

use codec::TaskId;
use codec::row::{DependentsRow, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::core::limits::DEPENDENTS_TOLD_MAX;
use crate::state::entities::Entity;
use crate::tasks::dag::pairs_of;
use crate::tasks::task::status_of;

/// First machine version that updates dependents in batches. Earlier versions updated all of them in one command.
const PORTIONS_VERSION: u32 = 4;

impl Entity for DependentsRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.ended_cluster_us)
    }
}

/// Returns whether a dependent task still has to be updated for a dependency that ended in an earlier command. A task that was
/// submitted or assigned after the dependency ended has already taken that into account.
fn is_concerned(row: &TaskRow, ended: &DependentsRow) -> bool {
    row.submit_revision < ended.ended_revision && !(status_of(row).held() && row.assigned_cluster_us >= ended.ended_cluster_us)
}

impl ApplyContext<'_> {
    /// Updates the dependents of a task that has just ended. If the task had ended before and was retried, any updates still
    /// pending from that time are superseded.
    pub(super) fn notify_dependents(&mut self, id: TaskId) -> ApplyResult {
        if self.machine.dependents.is_empty() && self.graph.new_links.is_empty() && !self.state.has_entities::<DependentsRow>() {
            return Ok(());
        }
        let ended =
            DependentsRow { ended_cluster_us: self.state.cluster_us, ended_revision: self.state.revision, next: Vec::new() };
        // Dependent tasks that this same command submitted are all updated at once, because the size of one command limits their
        // number.
        let new: Vec<TaskId> = self.graph.new_links.range(pairs_of(id)).map(|(_, dependent)| *dependent).collect();
        for dependent in self.next_portion(id, &ended) {
            if self.stops_before(dependent, id, &ended) {
                break;
            }
            self.dependency_ended(dependent, id)?;
        }
        new.into_iter().try_for_each(|dependent| self.dependency_ended(dependent, id))
    }

    /// Returns true if the command has reached its work limit. In that case, it also saves `dependent` as the position at which
    /// the next command continues.
    fn stops_before(&mut self, dependent: TaskId, id: TaskId, ended: &DependentsRow) -> bool {
        let stops = self.has_had_its_portion();
        if stops {
            self.state.upsert(id.to_vec(), DependentsRow { next: dependent.to_vec(), ..ended.clone() });
        }
        stops
    }

    /// Continues updating a task's dependents where an earlier command stopped. If this command has reached its own limit, it
    /// does nothing, and the leader proposes the work again.
    pub(crate) fn resume_notifying(&mut self, name: &[u8]) -> ApplyResult {
        let (Some(rest), Ok(id)) = (self.state.entity::<DependentsRow>(name), TaskId::from_slice(name)) else { return Ok(()) };
        if self.graph.dependents_notified == DEPENDENTS_TOLD_MAX { Ok(()) } else { self.notify_rest(id, &rest) }
    }

    fn notify_rest(&mut self, id: TaskId, rest: &DependentsRow) -> ApplyResult {
        for (position, dependent) in self.next_portion(id, rest).into_iter().enumerate() {
            if position > 0 && self.stops_before(dependent, id, rest) {
                break;
            }
            if is_concerned(self.task(dependent)?, rest) {
                self.dependency_ended(dependent, id)?;
            }
        }
        Ok(())
    }

    /// Returns as many dependents as this command may still update, and stores the position at which the next command continues.
    fn next_portion(&mut self, id: TaskId, ended: &DependentsRow) -> Vec<TaskId> {
        let in_portions = self.machine.meta().machine_version >= PORTIONS_VERSION;
        let most = if in_portions { DEPENDENTS_TOLD_MAX - self.graph.dependents_notified } else { usize::MAX };
        let first = TaskId::from_slice(&ended.next).unwrap_or(TaskId([0; 16]));
        let known = self.machine.dependents.range((id, first)..=*pairs_of(id).end()).map(|(_, dependent)| *dependent);
        let live = known.filter(|dependent| self.tasks.get(dependent).is_none_or(|edit| !status_of(&edit.row).ended()));
        let mut dependents: Vec<TaskId> = live.take(most.saturating_add(1)).collect();
        let next = dependents.get(most).map(|next| next.to_vec());
        dependents.truncate(most);
        self.graph.dependents_notified = self.graph.dependents_notified.saturating_add(dependents.len());
        if next.is_some() || self.state.entity::<DependentsRow>(&id.0).is_some() {
            self.state.set_entity(id.to_vec(), next.map(|next| DependentsRow { next, ..ended.clone() }));
        }
        dependents
    }
}
