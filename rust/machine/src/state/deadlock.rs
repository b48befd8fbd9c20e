//! Detects deadlocks between lock owners by searching for a cycle in the wait-for graph.
//!
//! The graph is derived from the lock rows and is not stored. An owner waits for the incompatible holders of a lock that it
//! wants, and also for the incompatible waiters ahead of it, because the queue is ordered. Any new cycle passes through the owner
//! that made the latest request, so the search starts there. It is skipped unless that owner also holds or wants another lock.
//!
//! A request also counts as a wait of its enclosing owners, which stand for the `with` blocks that the caller is inside.
//! Only requests without a timeout have those, and a search that starts from such a request follows only others like it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use codec::LockLink;
use codec::command::LockOwner;
use codec::row::{LockRow, LockWait, key};

use crate::core::limits::LOCK_CIRCLE_STEPS_MAX;
use crate::core::state_context::StateContext;
use crate::state::kept_lock::{blocking, passes_queue};
use crate::state::lock::{party, together};

/// Returns the earlier lock requests that the request at queue position `at` must wait for.
pub(crate) fn ahead_in_queue(row: &LockRow, at: usize) -> impl Iterator<Item = &LockWait> {
    let own = &row.waiting[at];
    let ahead = if passes_queue(row, own) { &[] } else { &row.waiting[..at] };
    ahead.iter().filter(move |wait| !together(wait.shared, own.shared))
}

/// Returns the owners that block `owner` from acquiring a lock. Suspended tasks that keep the lock are left out. A deadlock that
/// involves such a task does not cause the lock request to be rejected, and is broken later by
/// [`crate::admission::hold_deadlocks`].
fn in_the_way<'a>(row: &'a LockRow, owner: &LockOwner, only_endless: bool) -> Vec<&'a LockOwner> {
    let is_own = |wait: &LockWait| wait.owner.as_ref() == Some(owner) || is_among(owner, &wait.enclosing_owners);
    let Some(at) = row.waiting.iter().position(is_own) else { return Vec::new() };
    if only_endless && row.waiting[at].enclosing_owners.is_empty() {
        return Vec::new();
    }
    let holders = blocking(row, &row.waiting[at]).filter(|hold| !hold.kept).map(|hold| &hold.owner);
    holders.chain(ahead_in_queue(row, at).map(|wait| &wait.owner)).flatten().collect()
}

fn is_among(owner: &LockOwner, names: &[String]) -> bool {
    owner.task_id.is_empty() && names.contains(&owner.name)
}

impl StateContext<'_> {
    /// Returns the deadlock cycle that contains `owner`, starting with it and giving the lock that each owner wants. Returns an
    /// empty list if none is found within [`LOCK_CIRCLE_STEPS_MAX`] steps. `tenant` is the tenant's key prefix.
    pub(super) fn circle_from(&self, tenant: &[u8], owner: &LockOwner, enclosing: &[String]) -> Vec<LockLink> {
        if enclosing.is_empty() && self.entities_of_party::<LockRow>(&party(owner), tenant).len() < 2 {
            return Vec::new();
        }
        // For each lock owner that the search has reached, this stores another owner that is waiting for it, and the name of the
        // lock that is wanted.
        let mut reached: BTreeMap<Vec<u8>, (LockOwner, Vec<u8>)> = BTreeMap::new();
        let mut next = VecDeque::from([owner.clone()]);
        let mut steps = 0;
        while let Some(waits) = next.pop_front() {
            for name in self.entities_of_party::<LockRow>(&party(&waits), tenant) {
                let Some(row) = self.entity::<LockRow>(&name) else { continue };
                for other in in_the_way(&row, &waits, !enclosing.is_empty()) {
                    steps += 1;
                    if other == owner || is_among(other, enclosing) {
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

/// Builds the list of owners in a deadlock, each with the lock that it wants, by following the search's path backwards from
/// `last` to `first`.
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
