//! Gangs, which are groups of tasks that must all start together.
//!
//! If a member ends before its gang has started, the other members fail, because they would wait for it forever.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::Assignment;
use codec::row::{EventKind, Status, TaskError, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::tasks::attempts::SlotReservation;
use crate::tasks::task::{parent_of, status_of};

pub(super) const INCOMPLETE: &str = "gang_incomplete";

/// Identifies a gang (a group of tasks that must start together) by tenant, id and size. Tasks with the same id but a different
/// size form a separate gang.
pub(crate) type GangKey = (String, String, u32);
/// The gang, the parent and the id of each member that has not started.
pub(crate) type GangMembers = BTreeSet<(GangKey, Option<TaskId>, TaskId)>;

/// Returns the gang (the group of tasks that must start together) that this task is waiting for. Returns `None` for a task that
/// has run before. It restarts alone, because the rest of its gang has already started.
pub(crate) fn gang_of(row: &TaskRow) -> Option<GangKey> {
    let gang = row.start.as_ref()?.gang.as_ref().filter(|_| row.attempts == 0)?;
    Some((row.tenant.clone(), gang.id.clone(), gang.size))
}

impl ApplyContext<'_> {
    /// Fails the rest of the gang of a task that has just ended, if too few members are left.
    pub(super) fn end_gang(&mut self, id: TaskId) -> ApplyResult {
        let (row, state) = self.task_and_state(id)?;
        let Some(gang) = gang_of(row).filter(|_| state.keeps_constraints()) else { return Ok(()) };
        let (parent, status) = (parent_of(row), status_of(row));
        // A client that cancels a member outside a graph may go on to submit a replacement.
        if (parent.is_none() && status == Status::Cancelled) || row.error.as_ref().is_some_and(|error| error.code == INCOMPLETE) {
            return Ok(());
        }
        if parent.is_some_and(|parent| !self.is_live(parent)) {
            return Ok(());
        }
        // Several graphs may use the same gang id at once, so other graphs count only if the task has no sibling in the gang.
        let mut left = self.waiting_members(&gang, parent, parent);
        if left.is_empty() {
            left = self.waiting_members(&gang, None, Some(TaskId([0xff; 16])));
        }
        if left.len() == gang.2 as usize {
            return Ok(());
        }
        for member in left {
            let message = format!("its gang cannot start, because the member {id} is {}", status.name());
            self.task(member)?.error = Some(TaskError { code: INCOMPLETE.into(), message, retryable: false }.into());
            self.end_task(member, Status::Failed, EventKind::TaskFailed, INCOMPLETE)?;
        }
        Ok(())
    }

    /// Returns up to a whole gang of members that have not started, and whose parents are between `first` and `last`.
    fn waiting_members(&self, gang: &GangKey, first: Option<TaskId>, last: Option<TaskId>) -> Vec<TaskId> {
        let range = (gang.clone(), first, TaskId([0; 16]))..=(gang.clone(), last, TaskId([0xff; 16]));
        let all = self.machine.holds.gang_members.range(range.clone()).chain(self.graph.new_gang_members.range(range));
        let is_left = |member: &TaskId| self.is_live(*member) && !self.has_pending_cancel(*member);
        all.map(|(.., member)| *member).filter(is_left).take(gang.2 as usize).collect()
    }

    /// Returns the gang of the task in an assignment, or `None` if the task starts on its own.
    pub(super) fn gang_of_item(&mut self, item: &Assignment) -> ApplyResult<Option<GangKey>> {
        match TaskId::from_slice(&item.task_id) {
            Ok(id) if self.machine.tasks.contains_key(&id) => Ok(gang_of(self.task(id)?)),
            _ => Ok(None),
        }
    }

    /// Assigns all tasks of a gang or none of them. Returns the number of assignments that were rejected as stale.
    pub(super) fn assign_gang(&mut self, size: u32, items: &[&Assignment]) -> ApplyResult<usize> {
        let members: BTreeSet<&[u8]> = items.iter().map(|item| &*item.task_id).collect();
        let mut places: Vec<SlotReservation> = Vec::with_capacity(items.len());
        if members.len() == items.len() && members.len() >= size as usize {
            for item in items {
                match self.reserve_slots(item)? {
                    Some(place) => places.push(place),
                    None => break,
                }
            }
        }
        if places.len() == items.len() {
            for (place, item) in places.into_iter().zip(items) {
                self.assign_reserved(place, item)?;
            }
            return Ok(0);
        }
        for place in places {
            self.free_slots(&place)?;
        }
        for item in items {
            self.signal_stale(item);
        }
        Ok(items.len())
    }
}
