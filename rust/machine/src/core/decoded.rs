//! A cache of the decoded rows of recently changed live tasks, so that consecutive commands need not decode a task again.
//!
//! A cached row always equals the task's encoded row. A command removes the row from the cache while working on it. If the
//! command is rejected, the row is dropped and is decoded again when next needed.

use std::cell::{Ref, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::ops::Deref;

use codec::TaskId;
use codec::row::{self, TaskRow};

use crate::core::task_edits::TaskEdit;

/// A read-only task row, either borrowed from the cache or freshly decoded.
#[derive(Debug)]
pub enum RowRef<'a> {
    Kept(Ref<'a, TaskRow>),
    Own(Box<TaskRow>),
}

impl Deref for RowRef<'_> {
    type Target = TaskRow;

    fn deref(&self) -> &TaskRow {
        match self {
            Self::Kept(row) => row,
            Self::Own(row) => row,
        }
    }
}

/// Limit on the estimated memory of the cached rows. It holds a backlog of about 8,000 small tasks.
const BYTES_MAX: usize = 16 << 20;
/// Limit on the number of slots, including those whose rows have been taken.
const SLOTS_MAX: usize = 32_768;

/// Identifies the slot of a task's cached row. The default identifies none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ticket(u64);

/// The cache is not part of the replicated state, so tickets never make two tasks differ.
impl PartialEq for Ticket {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Ticket {}

struct Slot {
    id: TaskId,
    edit: Box<TaskEdit>,
    bytes: usize,
}

/// The slots in the order in which they were filled.
#[derive(Default)]
struct Slots {
    slots: VecDeque<Option<Slot>>,
    /// Number of slots that have been removed from the front.
    removed: u64,
    bytes: usize,
}

impl Slots {
    fn position(&self, ticket: Ticket) -> Option<usize> {
        usize::try_from(ticket.0.checked_sub(self.removed + 1)?).ok()
    }
}

#[derive(Default)]
pub(crate) struct Decoded(RefCell<Slots>);

impl fmt::Debug for Decoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decoded")
    }
}

impl Decoded {
    pub(crate) fn take(&self, ticket: Ticket) -> Option<Box<TaskEdit>> {
        let mut cache = self.0.borrow_mut();
        let at = cache.position(ticket)?;
        let slot = cache.slots.get_mut(at)?.take()?;
        cache.bytes -= slot.bytes;
        Some(slot.edit)
    }

    /// Returns a task's row if it is still cached.
    pub(super) fn get(&self, ticket: Ticket) -> Option<Ref<'_, TaskRow>> {
        Ref::filter_map(self.0.borrow(), |cache| Some(&cache.slots.get(cache.position(ticket)?)?.as_ref()?.edit.row)).ok()
    }

    /// Caches a row whose encoded form has `encoded_bytes`, and evicts the oldest rows if the cache is full.
    pub(crate) fn put(&mut self, id: TaskId, edit: Box<TaskEdit>, encoded_bytes: usize) -> Ticket {
        let (cache, bytes) = (self.0.get_mut(), 1_536 + 3 * encoded_bytes);
        cache.slots.push_back(Some(Slot { id, edit, bytes }));
        cache.bytes += bytes;
        let ticket = Ticket(cache.removed + cache.slots.len() as u64);
        while cache.bytes > BYTES_MAX || cache.slots.len() > SLOTS_MAX || matches!(cache.slots.front(), Some(None)) {
            cache.bytes -= cache.slots.pop_front().flatten().map_or(0, |slot| slot.bytes);
            cache.removed += 1;
        }
        ticket
    }

    /// Returns whether every cached row matches the encoded row that `value_of` returns for it.
    pub(super) fn is_true<'a>(&self, value_of: impl Fn(TaskId) -> Option<&'a [u8]>) -> bool {
        self.0.borrow().slots.iter().flatten().all(|slot| {
            let stored = value_of(slot.id).and_then(|value| row::decode(value).ok());
            stored.as_ref() == Some(&slot.edit.row)
        })
    }
}
