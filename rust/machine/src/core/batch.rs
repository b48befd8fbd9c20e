//! What entries change, gathered until it is written.

use std::collections::BTreeMap;

use codec::Outcome;
use codec::row::{Cf, Change, index};

use crate::Signal;
use crate::core::view::Pending;

/// What one entry came to by itself.
#[derive(Debug, Default)]
pub struct Applied {
    /// One for each command, in order.
    pub outcomes: Vec<Outcome>,
    /// To be written in one batch: by column family, then key; the meta row is among them.
    pub changes: Vec<Change>,
    pub signals: Vec<Signal>,
}

/// Entries that are applied together: each sees the changes of those before it, and a row that
/// several of them change is written once.
#[derive(Debug, Default)]
pub struct Batch {
    pub(super) pending: Pending,
    /// Index rows for lists, which no command reads: in the order of their changes.
    lists: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Sequences that the entry that is being applied has answered, by session.
    pub(super) sessions: BTreeMap<u64, Vec<u64>>,
    pub(super) signals: Vec<Signal>,
    /// Without entries, for their memory.
    spare: (Vec<Change>, Vec<Signal>),
}

impl Batch {
    /// Empty lists for the next command: they are as long as those before needed.
    pub(super) fn take_buffers(&mut self) -> (Vec<Change>, Vec<Signal>) {
        std::mem::take(&mut self.spare)
    }

    /// A command's changes and signals.
    pub(super) fn take(&mut self, mut changes: Vec<Change>, mut signals: Vec<Signal>) {
        for Change { cf, key, value } in changes.drain(..) {
            self.set(cf, key, value);
        }
        self.signals.append(&mut signals);
        self.spare = (changes, signals);
    }

    pub(super) fn set(&mut self, cf: Cf, key: Vec<u8>, value: Option<Vec<u8>>) {
        if cf == Cf::Index && index::is_for_lists(&key) {
            self.lists.push((key, value));
        } else {
            self.pending[cf as usize].insert(key, value);
        }
    }

    /// By column family, then key.
    pub(super) fn into_changes(mut self) -> (Vec<Change>, Vec<Signal>) {
        let mut changes = Vec::with_capacity(self.pending.iter().map(BTreeMap::len).sum::<usize>() + self.lists.len());
        let change = |cf| move |(key, value)| Change { cf, key, value };
        for (cf, rows) in Cf::ALL.into_iter().zip(self.pending) {
            let begin = changes.len();
            changes.extend(rows.into_iter().map(change(cf)));
            if cf == Cf::Index {
                // The last change of a key counts: it comes first here, and the others go.
                changes.extend(std::mem::take(&mut self.lists).into_iter().rev().map(change(cf)));
                changes[begin..].sort_by(|a, b| a.key.cmp(&b.key));
                changes.dedup_by(|next, first| next.cf == first.cf && next.key == first.key);
            }
        }
        (changes, self.signals)
    }
}
