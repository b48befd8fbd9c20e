//! Gangs: tasks that start together or not at all.

use std::collections::BTreeSet;

use codec::TaskId;
use codec::command::Assignment;
use codec::row::TaskRow;

use crate::core::apply_context::{ApplyContext, Step};
use crate::tasks::attempts::SlotReservation;

/// Tenant, id and size: members that name another size are another gang.
type GangKey = (String, String, u32);

/// The gang that a task must start with. One that has started once starts again alone: the others are under way.
fn gang_of(row: &TaskRow) -> Option<GangKey> {
    let gang = row.start.as_ref()?.gang.as_ref().filter(|_| row.attempts == 0)?;
    Some((row.tenant.clone(), gang.id.clone(), gang.size))
}

impl ApplyContext<'_> {
    /// The gang that the item's task must start with, `None` for a task that starts by itself.
    pub(super) fn gang_of_item(&mut self, item: &Assignment) -> Step<Option<GangKey>> {
        match TaskId::from_slice(&item.task_id) {
            Ok(id) if self.machine.tasks.contains_key(&id) => Ok(gang_of(self.task(id)?)),
            _ => Ok(None),
        }
    }

    /// Hands a whole gang over, or nothing: how many of its items were stale.
    pub(super) fn assign_gang(&mut self, size: u32, items: &[&Assignment]) -> Step<usize> {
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
