//! Tracks the size of the log in memory, so that it can be truncated by size without reading the disk.
//!
//! The cumulative size is recorded only at some log indexes, called marks. Two marks are at most [`MARK_BYTES`] plus one entry
//! apart, so a truncation by size misses its target by at most that amount.

use std::collections::VecDeque;

/// The cumulative size of the log is sampled each time the log has grown by this many bytes.
const MARK_BYTES: u64 = 64 << 10;
/// Bytes that each log record takes in addition to its payload, for the frame header, index, term, chained checksum and key.
const RECORD_BYTES: u64 = 64;

/// Cumulative sizes of the log, sampled at a few indexes.
#[derive(Clone, Debug, Default)]
pub struct LogSizes {
    /// Samples of the log's size, oldest first. Each is an index and the total bytes up to and including that entry.
    marks: VecDeque<(u64, u64)>,
    /// The index of the newest entry and the total bytes up to and including it.
    last: (u64, u64),
}

impl LogSizes {
    /// Creates the tracker for an empty log whose first entry will follow `base_index`.
    pub fn new(base_index: u64) -> Self {
        Self { marks: VecDeque::from([(base_index, 0)]), last: (base_index, 0) }
    }

    /// Records an appended entry, which replaces any entries at or after its index.
    pub fn appended(&mut self, index: u64, data_bytes: u64) {
        if index <= self.last.0 {
            while self.marks.len() > 1 && self.marks.back().is_some_and(|(at, _)| *at >= index) {
                self.marks.pop_back();
            }
            // Continue counting from the last remaining size sample. The entries between that sample and the replaced entry are
            // not counted, so the total is too low by less than `MARK_BYTES`.
            self.last = self.marks.back().copied().unwrap_or_default();
        }
        self.last = (index, self.last.1 + data_bytes + RECORD_BYTES);
        if self.marks.back().is_none_or(|(_, bytes)| self.last.1 >= bytes + MARK_BYTES) {
            self.marks.push_back(self.last);
        }
    }

    /// Records that the entries up to and including `base_index` were truncated.
    pub fn cut(&mut self, base_index: u64) {
        while self.marks.get(1).is_some_and(|(index, _)| *index <= base_index) {
            self.marks.pop_front();
        }
    }

    /// Returns the size of the log in bytes, accurate to about `MARK_BYTES`.
    pub fn bytes(&self) -> u64 {
        self.last.1 - self.marks.front().map_or(self.last.1, |(_, bytes)| *bytes)
    }

    /// Returns the lowest sampled log index that is followed by at most `keep_bytes` of log. If there is no such sample, returns
    /// the newest index.
    pub fn index_within(&self, keep_bytes: u64) -> u64 {
        let at = self.marks.partition_point(|(_, bytes)| self.last.1 - bytes > keep_bytes);
        self.marks.get(at).map_or(self.last.0, |(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(entries: u64, data_bytes: u64) -> LogSizes {
        let mut sizes = LogSizes::new(100);
        (101..=100 + entries).for_each(|index| sizes.appended(index, data_bytes));
        sizes
    }

    #[test]
    fn truncation_by_size_stays_within_one_mark_below_the_limit() {
        let sizes = filled(10_000, 1_000);
        assert_eq!(sizes.bytes(), 10_000 * 1_064);
        for keep in [100_000, 1_000_000, 5_000_000] {
            let kept = (10_100 - sizes.index_within(keep)) * 1_064;
            assert!(kept <= keep && kept + MARK_BYTES + 1_064 > keep, "{kept} of {keep}");
        }
        assert_eq!(sizes.index_within(u64::MAX), 100, "the whole log must be kept");
        assert_eq!(sizes.index_within(0), 10_100);
    }

    #[test]
    fn truncation_and_conflicting_appends_reduce_the_size() {
        let mut sizes = filled(1_000, 1_000);
        sizes.cut(600);
        assert!((500 * 1_064..500 * 1_064 + MARK_BYTES + 1_064).contains(&sizes.bytes()), "{}", sizes.bytes());
        sizes.appended(900, 10);
        assert!(sizes.bytes() < 310 * 1_064, "{}", sizes.bytes());
        assert_eq!(sizes.index_within(0), 900);
    }

    #[test]
    fn small_entries_produce_few_marks() {
        assert!(filled(100_000, 0).marks.len() < 110);
    }
}
