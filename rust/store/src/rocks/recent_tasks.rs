//! Keeps a copy of the task rows of the latest writes.
//!
//! A write that assigns or ends a task wakes an agent stream or a waiting client, which then reads the task's row. Finding that
//! row in a memtable takes several times as long as finding it here.

use std::collections::VecDeque;
use std::ops::Range;

use codec::TaskId;
use codec::row::{Cf, Change};

/// Maximum number of writes that are kept. A read of an older row searches all of them in vain.
const WRITES_MAX: usize = 16;
/// Maximum total size of the writes that are kept.
const BYTES_MAX: usize = 1 << 20;

/// A task's id and the position of its value, or `None` if the write deleted the row.
type Row = (TaskId, Option<Range<usize>>);

/// The task rows of one write.
pub(super) struct TaskWrite {
    /// The store's sequence number before the write.
    sequence: u64,
    /// Sorted by id. If the write changed a row twice, the later change comes last.
    rows: Vec<Row>,
    values: Vec<u8>,
}

/// The latest writes that changed tasks, oldest first. There are no gaps, so the last write of a row has its current value.
#[derive(Default)]
pub(super) struct RecentTasks {
    writes: VecDeque<TaskWrite>,
}

impl TaskWrite {
    /// Copies the task rows among `changes`. Returns `None` if they are too large to keep.
    pub(super) fn copy(sequence: u64, changes: &[Change]) -> Option<Self> {
        let tasks = changes.iter().filter(|change| change.cf == Cf::Task);
        let (count, bytes) = (tasks.clone().count(), tasks.clone().flat_map(|change| &change.value).map(Vec::len).sum());
        if count * size_of::<Row>() + bytes > BYTES_MAX {
            return None;
        }
        let (mut rows, mut values) = (Vec::with_capacity(count), Vec::with_capacity(bytes));
        for Change { key, value, .. } in tasks {
            let Ok(id) = TaskId::from_slice(key) else { continue };
            rows.push((id, value.as_ref().map(|value| values.len()..values.len() + value.len())));
            values.extend_from_slice(value.as_deref().unwrap_or_default());
        }
        rows.sort_by_key(|(id, _)| *id);
        Some(Self { sequence, rows, values })
    }

    fn bytes(&self) -> usize {
        self.rows.len() * size_of::<Row>() + self.values.len()
    }

    fn row(&self, id: TaskId) -> Option<Option<&[u8]>> {
        let after = self.rows.partition_point(|(other, _)| *other <= id);
        let (_, position) = self.rows[..after].last().filter(|(other, _)| *other == id)?;
        Some(position.clone().map(|position| &self.values[position]))
    }
}

impl RecentTasks {
    /// Records the result of [`TaskWrite::copy`]. Call this for every write, before its rows are stored.
    pub(super) fn push(&mut self, write: Option<TaskWrite>) {
        let Some(write) = write else { return self.clear() };
        if !write.rows.is_empty() {
            self.writes.push_back(write);
        }
        while self.writes.len() > WRITES_MAX || self.writes.iter().map(TaskWrite::bytes).sum::<usize>() > BYTES_MAX {
            self.writes.pop_front();
        }
    }

    pub(super) fn clear(&mut self) {
        self.writes.clear();
    }

    /// Returns the value that a task had at `sequence`, or `Some(None)` if it was deleted. Returns `None` if it is not known.
    pub(super) fn get(&self, id: TaskId, sequence: u64) -> Option<Option<&[u8]>> {
        self.writes.iter().rev().filter(|write| write.sequence < sequence).find_map(|write| write.row(id))
    }
}
