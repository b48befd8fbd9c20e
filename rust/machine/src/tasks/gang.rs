//! Gangs, which are groups of tasks that must all start together.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::Assignment;
use codec::row::TaskRow;

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::tasks::attempts::SlotReservation;

/// Identifies a gang (a group of tasks that must start together) by tenant, id and size. Tasks with the same id but a different
/// size form a separate gang.
type GangKey = (String, String, u32);

/// Returns the gang (the group of tasks that must start together) that this task is waiting for. Returns `None` for a task that
/// has run before. It restarts alone, because the rest of its gang has already started.
fn gang_of(row: &TaskRow) -> Option<GangKey> {
    let gang = row.start.as_ref()?.gang.as_ref().filter(|_| row.attempts == 0)?;
    Some((row.tenant.clone(), gang.id.clone(), gang.size))
}

impl ApplyContext<'_> {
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
