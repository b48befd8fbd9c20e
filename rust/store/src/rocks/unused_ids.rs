//! Recognizes new task ids without reading the database.
//!
//! Every submit checks that its id is not in use, and RocksDB needs longer to find no row than to write one. Generated ids start
//! with their creation time, so new ids fall into a range that has few rows. [`UnusedIds`] keeps a bit for each row in one such
//! range. When too many ids have been outside the range or have shared a bit with a row, the range moves to the latest of them.

use codec::TaskId;

/// The ids in the range are hashed to 2¹⁸ bits, which take 32 KiB. About 2 % of new ids then need a read.
const HASH_BITS: u32 = 18;
/// Number of reads that find no row before the range moves. If ids are random, moving never helps, so it must be rare.
const MISSES_MAX: u32 = 512;
/// Maximum number of rows that are read when the range moves. They belong to clients whose ids are slightly ahead.
pub(super) const ROWS_MAX: usize = 128;

/// A filter over a range of task ids. Its owner must pass every id to [`Self::mark_used`] before its row is written.
#[derive(Default)]
pub(super) struct UnusedIds {
    /// The first and the last id that `bits` covers.
    range: Option<(TaskId, TaskId)>,
    bits: Vec<u64>,
    misses: u32,
}

impl UnusedIds {
    /// Creates a filter for the ids from `first` to `last`. `stored` must include every id in that range that has a row.
    pub(super) fn new(first: TaskId, last: TaskId, stored: &[TaskId]) -> Self {
        let mut filter = Self { range: Some((first, last)), bits: vec![0; (1 << HASH_BITS) / 64], misses: 0 };
        stored.iter().for_each(|id| filter.mark_used(*id));
        filter
    }

    /// Returns true only if there is certainly no row with this id.
    pub(super) fn is_unused(&self, id: TaskId) -> bool {
        self.position(id).is_some_and(|(word, bit)| self.bits[word] & bit == 0)
    }

    /// Records that the id has a row.
    pub(super) fn mark_used(&mut self, id: TaskId) {
        if let Some((word, bit)) = self.position(id) {
            self.bits[word] |= bit;
        }
    }

    /// Records a read that found no row. Returns true if the filter should be replaced by one that starts at that id.
    pub(super) fn missed(&mut self) -> bool {
        self.misses += 1;
        self.misses >= MISSES_MAX
    }

    fn position(&self, id: TaskId) -> Option<(usize, u64)> {
        self.range.filter(|(first, last)| (*first..=*last).contains(&id))?;
        let number = u128::from_be_bytes(id.0);
        let hash = ((number >> 64) as u64 ^ number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - HASH_BITS);
        Some((hash as usize / 64, 1 << (hash % 64)))
    }
}
