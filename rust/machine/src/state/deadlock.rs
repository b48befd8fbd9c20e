//! Deadlocks: owners that wait for each other in a circle, found in the graph of who waits for whom.
//!
//! The graph is not kept: its edges follow from the rows. An owner waits for those that hold a lock it wants and cannot have
//! together with them, and for those before it in the queue, as none is overtaken. A new circle runs through the owner
//! that asked last, so the search begins there, and only if that owner has or wants something else as well.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use codec::LockLink;
use codec::command::LockOwner;
use codec::row::{LockRow, key};

use crate::core::limits::LOCK_CIRCLE_STEPS_MAX;
use crate::core::state_context::StateContext;
use crate::state::lock::{party, together};

/// Those that keep `owner` from a lock.
fn in_the_way<'a>(row: &'a LockRow, owner: &LockOwner) -> Vec<&'a LockOwner> {
    let Some(at) = row.waiting.iter().position(|wait| wait.owner.as_ref() == Some(owner)) else { return Vec::new() };
    let shares = row.waiting[at].shared;
    let holders = row.holders.iter().map(|hold| (hold.shared, &hold.owner));
    let before = row.waiting[..at].iter().map(|wait| (wait.shared, &wait.owner));
    holders.chain(before).filter(|(shared, _)| !together(*shared, shares)).filter_map(|(_, of)| of.as_ref()).collect()
}

impl StateContext<'_> {
    /// The circle that `owner` is in, it first, each with the lock that it wants; empty when there is none, or none within
    /// [`LOCK_CIRCLE_STEPS_MAX`]. `tenant` is the beginning of the names of the tenant's locks.
    pub(super) fn circle_from(&self, tenant: &[u8], owner: &LockOwner) -> Vec<LockLink> {
        if self.entities_of_party::<LockRow>(&party(owner), tenant).len() < 2 {
            return Vec::new();
        }
        // Owner that was reached → the owner that waits for it, and for which lock.
        let mut reached: BTreeMap<Vec<u8>, (LockOwner, Vec<u8>)> = BTreeMap::new();
        let mut next = VecDeque::from([owner.clone()]);
        let mut steps = 0;
        while let Some(waits) = next.pop_front() {
            for name in self.entities_of_party::<LockRow>(&party(&waits), tenant) {
                let Some(row) = self.entity::<LockRow>(&name) else { continue };
                for other in in_the_way(&row, &waits) {
                    steps += 1;
                    if other == owner {
                        return links(&reached, owner, waits, name);
                    }
                    if steps >= LOCK_CIRCLE_STEPS_MAX {
                        return Vec::new();
                    }
                    if let Entry::Vacant(found) = reached.entry(party(other)) {
                        found.insert((waits.clone(), name.clone()));
                        next.push_back(other.clone());
                    }
                }
            }
        }
        Vec::new()
    }
}

/// From the last of the circle back to its first.
fn links(
    reached: &BTreeMap<Vec<u8>, (LockOwner, Vec<u8>)>,
    first: &LockOwner,
    last: LockOwner,
    wanted: Vec<u8>,
) -> Vec<LockLink> {
    let link = |owner: &LockOwner, wants: &[u8]| {
        let wants = key::scoped_name(wants).map_or_else(String::new, |(_, name)| name.to_owned());
        LockLink { owner: Some(owner.clone()), wants }
    };
    let mut circle = vec![link(&last, &wanted)];
    let mut at = last;
    while at != *first
        && let Some((before, wants)) = reached.get(&party(&at))
    {
        circle.push(link(before, wants));
        at = before.clone();
    }
    circle.reverse();
    circle
}
