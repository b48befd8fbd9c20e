//! Rows of live tasks as the commands that changed them last have left them: a task that goes from hand to hand is not decoded
//! again for each.
//!
//! What always holds: a row here is what the task's encoded row says. A command takes it out; if the command is refused it is
//! lost, and decoded again.

use std::cell::{Ref, RefCell};
use std::fmt;
use std::ops::Deref;

use codec::TaskId;
use codec::row::{self, TaskRow};

use crate::core::apply_context::TaskEdit;

/// A task's row for reading.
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

/// Rows at a time, each at a place that follows from its id: about 2 KiB each.
const ROWS_MAX: usize = 256;

type Slot = Option<(TaskId, Box<TaskEdit>)>;

pub(super) struct Decoded(RefCell<Vec<Slot>>);

impl Default for Decoded {
    fn default() -> Self {
        Self(RefCell::new(std::iter::repeat_with(|| None).take(ROWS_MAX).collect()))
    }
}

impl fmt::Debug for Decoded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decoded")
    }
}

fn place_of(id: TaskId) -> usize {
    // The end of an id is random.
    usize::from(u16::from_be_bytes([id.0[14], id.0[15]])) % ROWS_MAX
}

impl Decoded {
    pub(super) fn take(&self, id: TaskId) -> Option<Box<TaskEdit>> {
        self.0.borrow_mut()[place_of(id)].take_if(|(held, _)| *held == id).map(|(_, edit)| edit)
    }

    /// The row, if it is here.
    pub(super) fn get(&self, id: TaskId) -> Option<Ref<'_, TaskRow>> {
        let held = Ref::filter_map(self.0.borrow(), |places| {
            places[place_of(id)].as_ref().filter(|(held, _)| *held == id).map(|(_, edit)| &edit.row)
        });
        held.ok()
    }

    /// Keeps a row in the place of another.
    pub(super) fn put(&mut self, id: TaskId, edit: Box<TaskEdit>) {
        self.0.get_mut()[place_of(id)] = Some((id, edit));
    }

    /// Whether each row is what is stored, as given by `value_of`.
    pub(super) fn is_true<'a>(&self, value_of: impl Fn(TaskId) -> Option<&'a [u8]>) -> bool {
        self.0.borrow().iter().flatten().all(|(id, edit)| {
            let stored = value_of(*id).and_then(|value| row::decode(value).ok());
            stored.as_ref() == Some(&edit.row)
        })
    }
}
