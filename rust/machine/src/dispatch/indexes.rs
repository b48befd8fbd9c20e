//! Keeps the index rows in step with the changes to tasks.
//!
//! Below machine version 10, every index has one row for each task. From that version on, the indexes by time, type and end use
//! groups, only failed, skipped and cancelled tasks have rows by status, and marked ranges of ids lead to the live tasks. Raising
//! the version rewrites nothing: a task loses its rows by status and by agent when it next changes.

use codec::TaskId;
use codec::row::Status;
use codec::row::index::{self, Listing};

use crate::core::batch::Batch;
use crate::core::forgotten::ForgottenTask;
use crate::core::machine::Machine;
use crate::core::task_edits::TaskEdit;
use crate::tasks::task::{agent_of, parent_of, status_of};

impl Machine {
    /// Adds and removes index rows to reflect a command's changes to a task.
    pub(super) fn index_task(&mut self, batch: &mut Batch, id: TaskId, edit: &TaskEdit) {
        let (row, before) = (&edit.row, edit.before.as_ref());
        let (now, groups) = (status_of(row), self.writes_groups());
        let is_old = !groups || before.is_some_and(|before| self.is_indexed_the_old_way(before.revision));
        if before.is_none() {
            let (tenant, task_type, created_wall_us) = (&row.tenant, &row.task_type, row.created_wall_us);
            batch.list(groups, Listing::Time { tenant, created_wall_us }, id, true);
            batch.list(groups, Listing::Type { tenant, task_type, created_wall_us }, id, true);
            if let Some(parent) = parent_of(row) {
                batch.set_index(index::by_parent(parent, row.submit_position, id), true);
            }
            if let Some(session) = row.session() {
                batch.set_index(index::by_conversation(tenant, session, created_wall_us, id), true);
            }
            if !row.forked_session.is_empty() && self.indexes_forks() {
                batch.set_index(index::by_forked_conversation(tenant, &row.forked_session, created_wall_us, id), true);
            }
        }
        let ended_before = before.filter(|before| before.status.ended()).map(|before| before.completed_wall_us);
        let ended_now = now.ended().then_some(row.completed_wall_us);
        if ended_before != ended_now {
            if let Some(at) = ended_before.filter(|_| !mutant::active("reopened-stays-in-end-group")) {
                batch.list(!is_old, Listing::End { completed_wall_us: at }, id, false);
            }
            if let Some(at) = ended_now {
                batch.list(groups, Listing::End { completed_wall_us: at }, id, true);
            }
        }
        let status_before = before.filter(|before| self.has_status_row(before.status, is_old)).map(|before| before.status);
        let status_now = Some(now).filter(|now| !groups || index::is_stored_status(*now));
        if status_before != status_now {
            let key = |status: Status| index::by_status(&row.tenant, status, row.created_wall_us, id);
            status_before.into_iter().for_each(|status| batch.set_index(key(status), false));
            status_now.into_iter().for_each(|status| batch.set_index(key(status), true));
        }
        let agent_before = before.filter(|_| is_old).map_or("", |before| before.agent());
        let agent_now = if groups { "" } else { agent_of(row) };
        if agent_before != agent_now {
            for (agent, present) in [(agent_before, false), (agent_now, true)].into_iter().filter(|(agent, _)| !agent.is_empty())
            {
                batch.set_index(index::by_agent(agent, id), present);
            }
        }
        if groups {
            let range = index::live_range(id);
            if !now.ended() && (is_old || !edit.was_live()) && self.live_ranges.insert(range) {
                batch.set_index(index::by_live(id), true);
            }
            if now.ended() && edit.was_live() && batch.thinned_ranges.last() != Some(&range) {
                batch.thinned_ranges.push(range);
            }
        }
    }

    /// Removes all index rows of a deleted task. It has none by agent, because an ended task is neither held nor prefetched.
    pub(super) fn unindex_task(&self, batch: &mut Batch, task: &ForgottenTask) {
        let ForgottenTask { id, status, created_wall_us, completed_wall_us, .. } = *task;
        let (tenant, is_old) = (&task.kind.tenant, self.is_indexed_the_old_way(task.revision));
        if !mutant::active("retention-leaves-list-entry") {
            batch.list(!is_old, Listing::Time { tenant, created_wall_us }, id, false);
        }
        batch.list(!is_old, Listing::Type { tenant, task_type: &task.kind.task_type, created_wall_us }, id, false);
        batch.list(!is_old, Listing::End { completed_wall_us }, id, false);
        if let Some((parent, position)) = task.parent {
            batch.set_index(index::by_parent(parent, position, id), false);
        }
        if let Some(session) = &task.session {
            batch.set_index(index::by_conversation(tenant, session, created_wall_us, id), false);
        }
        if !task.forked_session.is_empty() && self.indexes_forks() {
            batch.set_index(index::by_forked_conversation(tenant, &task.forked_session, created_wall_us, id), false);
        }
        if self.has_status_row(status, is_old) {
            batch.set_index(index::by_status(tenant, status, created_wall_us, id), false);
        }
    }

    /// Returns whether all index rows of a task that last changed at `revision` were written below version 10.
    fn is_indexed_the_old_way(&self, revision: u64) -> bool {
        !self.writes_groups() || revision <= self.meta.groups_from
    }

    /// Returns whether a stored task has a row in the index by status.
    fn has_status_row(&self, status: Status, is_old: bool) -> bool {
        index::is_stored_status(status) || is_old
    }

    /// Removes the marks of the ranges in which the log entry has ended the last live task.
    pub(super) fn unmark_empty_ranges(&mut self, batch: &mut Batch) {
        while let Some(range) = batch.thinned_ranges.pop() {
            let has_live_task = self.tasks.range(range..).next().is_some_and(|(id, _)| index::live_range(*id) == range);
            if (!has_live_task || mutant::active("live-range-unmarked-early")) && self.live_ranges.remove(&range) {
                batch.set_index(index::by_live(range), false);
            }
        }
    }
}
