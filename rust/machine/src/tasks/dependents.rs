//! Notifies the dependents of a task that has ended, in bounded batches: one command a batch, so that other commands wait
//! briefly.
//!
//! What always holds: each dependent is notified once of one end, and unchanged until then. One that came, or got an agent, after
//! the end knew of it. Retention keeps a task that a live one depends on, so what became of it can still be read.

use codec::TaskId;
use codec::row::{DependentsRow, TaskRow};

use crate::core::apply_context::{ApplyContext, Step};
use crate::core::limits::DEPENDENTS_TOLD_MAX;
use crate::state::entities::Entity;
use crate::tasks::dag::pairs_of;
use crate::tasks::task::status_of;

/// Before this version, one command notified all dependents.
const PORTIONS_VERSION: u32 = 4;

impl Entity for DependentsRow {
    fn due_us(&self) -> Option<u64> {
        Some(self.ended_cluster_us)
    }
}

/// Whether the end concerns a task that is notified only now.
fn is_concerned(row: &TaskRow, ended: &DependentsRow) -> bool {
    row.submit_revision < ended.ended_revision && !(status_of(row).held() && row.assigned_cluster_us >= ended.ended_cluster_us)
}

impl ApplyContext<'_> {
    /// Notifies the dependents of a task that has just ended. The rest of an earlier end of it is replaced.
    pub(super) fn notify_dependents(&mut self, id: TaskId) -> Step {
        let ended =
            DependentsRow { ended_cluster_us: self.state.cluster_us, ended_revision: self.state.revision, next: Vec::new() };
        let mut dependents = self.next_portion(id, &ended);
        // Those that the command itself submits are few enough.
        dependents.extend(self.graph.new_links.range(pairs_of(id)).map(|(_, dependent)| *dependent));
        dependents.into_iter().try_for_each(|dependent| self.dependency_ended(dependent, id))
    }

    /// Goes on where the last command stopped, unless others came first: then it is still due.
    pub(crate) fn resume_notifying(&mut self, name: &[u8]) -> Step {
        let (Some(rest), Ok(id)) = (self.state.entity::<DependentsRow>(name), TaskId::from_slice(name)) else { return Ok(()) };
        if self.graph.dependents_notified == DEPENDENTS_TOLD_MAX { Ok(()) } else { self.notify_rest(id, &rest) }
    }

    fn notify_rest(&mut self, id: TaskId, rest: &DependentsRow) -> Step {
        for dependent in self.next_portion(id, rest) {
            if is_concerned(self.task(dependent)?, rest) {
                self.dependency_ended(dependent, id)?;
            }
        }
        Ok(())
    }

    /// As many as the command may still notify; a row says where the next command goes on.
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
