//! Collects the changes made by log entries until they are written to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::row::index::Listing;
use codec::row::{Cf, Change, Encoder};
use codec::{Outcome, TaskId};

use crate::Signal;
use crate::core::effects::Buffers;
use crate::core::event_rows::OpenEventRow;
use crate::core::groups::GroupEdits;
use crate::core::limits::EFFORT_PORTION;
use crate::core::pending::Pending;

/// The result of applying a single log entry.
#[derive(Debug, Default)]
pub struct Applied {
    /// One outcome for each command in the entry, in order.
    pub outcomes: Vec<Outcome>,
    /// The rows to write atomically, including the meta row, sorted by column family and key.
    pub changes: Vec<Change>,
    pub signals: Vec<Signal>,
}

/// The accumulated changes of log entries that are applied together. Each entry sees the changes of earlier ones, and a row that
/// several entries change is written only once.
#[derive(Default)]
pub struct Batch {
    pub(crate) pending: Pending,
    /// The events, index groups and agent rows that are written when the current log entry ends.
    pub(crate) events: OpenEventRow,
    pub(crate) groups: GroupEdits,
    pub(crate) changed_agents: BTreeSet<Arc<str>>,
    /// The ranges of ids in which the current log entry has ended a task. See [`codec::row::index::live_range`].
    pub(crate) thinned_ranges: Vec<TaskId>,
    /// The sequence numbers of the commands that the current log entry has applied, grouped by the proposer that sent them.
    pub(crate) proposers: BTreeMap<u64, Vec<u64>>,
    pub(crate) signals: Vec<Signal>,
    /// The estimated memory and time used by all commands in the batch (see [`crate::core::effort`]). `entry_effort` is the same
    /// estimate for the current log entry only.
    effort: usize,
    pub(crate) entry_effort: usize,
    /// Empty containers that are kept so that the next command can reuse their allocations.
    pub(crate) spare: Buffers,
    pub(crate) encoder: Encoder,
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Batch").field("pending", &self.pending).finish_non_exhaustive()
    }
}

impl Batch {
    /// Returns true if the batch is large enough that it should be written before another entry is applied.
    pub fn is_full(&self) -> bool {
        self.effort >= EFFORT_PORTION
    }

    /// Moves a command's row changes and signals into the batch, and adds its estimated memory use (`effort`).
    pub(crate) fn take(&mut self, buffers: &mut Buffers, effort: usize) {
        self.effort += effort;
        self.entry_effort += effort;
        for Change { cf, key, value } in buffers.changes.drain(..) {
            self.set(cf, key, value);
        }
        self.signals.append(&mut buffers.signals);
    }

    pub(crate) fn set(&mut self, cf: Cf, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.pending.set(cf, key, value);
    }

    /// Adds or removes an index key that has a row of its own.
    pub(crate) fn set_index(&mut self, key: Vec<u8>, present: bool) {
        self.set(Cf::Index, key, present.then(Vec::new));
    }

    /// Adds or removes a task in an index that can have groups.
    pub(crate) fn list(&mut self, is_grouped: bool, listing: Listing<'_>, id: TaskId, present: bool) {
        if is_grouped { self.groups.set(listing, id, present) } else { self.set_index(listing.key(id), present) }
    }

    /// Returns the batch's changes, sorted by column family and key, together with its signals.
    pub(crate) fn into_changes(self) -> (Vec<Change>, Vec<Signal>) {
        (self.pending.into_changes(), self.signals)
    }
}
