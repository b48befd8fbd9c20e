//! Collects a log entry's changes to the groups of the indexes by time, type and end (see [`codec::row::index`]), so that each group
//! is written once for the entry.

use std::collections::BTreeMap;

use codec::TaskId;
use codec::row::index::{ENDING_BYTES, Listing};
use codec::row::{Cf, ReadError, StateRead};

use crate::core::pending::Pending;
use crate::core::view::View;

/// Maximum number of keys in a group. It bounds the cost of rewriting a group. Further keys with the same time get their own rows.
const GROUP_KEYS_MAX: usize = 1_024;

type Ending = [u8; ENDING_BYTES];

#[derive(Default)]
pub(crate) struct GroupEdits {
    /// The task ids to add to (true) or remove from (false) each group, in the order of the changes.
    groups: BTreeMap<Vec<u8>, Vec<(Ending, bool)>>,
    /// The buffer in which each key is built.
    key: Vec<u8>,
}

impl GroupEdits {
    /// Adds or removes a task.
    pub(crate) fn set(&mut self, listing: Listing<'_>, id: TaskId, present: bool) {
        self.key.clear();
        listing.append_key(id, &mut self.key);
        let (group, ending) = self.key.split_last_chunk().expect("a key that can be grouped ends with a task id");
        match self.groups.get_mut(group) {
            Some(changes) => changes.push((*ending, present)),
            None => drop(self.groups.insert(group.to_vec(), vec![(*ending, present)])),
        }
    }

    /// Writes the changed groups. `is_new` recognizes groups that cannot exist yet, which saves reading them.
    pub(crate) fn write(
        &mut self,
        rows: &dyn StateRead,
        pending: &mut Pending,
        is_new: impl Fn(&[u8]) -> bool,
    ) -> Result<(), ReadError> {
        while let Some((group, mut changes)) = self.groups.pop_first() {
            let stored = if is_new(&group) { None } else { View::new(rows, pending).get(Cf::Index, &group)? };
            let stored = stored.unwrap_or_default();
            // The sort is stable, so several changes to one key stay in order.
            changes.sort_by_key(|(ending, _)| u128::from_be_bytes(*ending));
            let endings = merged(stored.as_chunks().0, &changes, |ending, present| {
                pending.set(Cf::Index, [&group[..], ending].concat(), present.then(Vec::new));
            });
            if endings != stored {
                pending.set(Cf::Index, group, (!endings.is_empty()).then_some(endings));
            }
        }
        Ok(())
    }
}

/// Returns a group's value after the sorted `changes`. Calls `set_own_row` for the changes to keys that are outside the group.
fn merged(stored: &[Ending], changes: &[(Ending, bool)], mut set_own_row: impl FnMut(&Ending, bool)) -> Vec<u8> {
    let added = changes.iter().filter(|(_, present)| *present).count();
    let mut kept: Vec<Ending> = Vec::with_capacity(stored.len() + added);
    let mut rest = stored;
    for (ending, present) in changes {
        let earlier = rest.iter().take_while(|stored| u128::from_be_bytes(**stored) <= u128::from_be_bytes(*ending)).count();
        kept.extend_from_slice(&rest[..earlier]);
        rest = &rest[earlier..];
        match (kept.last() == Some(ending), *present) {
            (true, true) => {}
            (true, false) => kept.truncate(kept.len() - 1),
            (false, true) if kept.len() + rest.len() < GROUP_KEYS_MAX => kept.push(*ending),
            (false, present) => set_own_row(ending, present),
        }
    }
    kept.extend_from_slice(rest);
    kept.into_flattened()
}
