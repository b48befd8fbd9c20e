//! The log writer. It merges a bounded batch of queued requests, writes them with one sync, and acknowledges them all.
//!
//! Invariants:
//! * Requests take effect in the order of arrival, and each is acknowledged only after it has been synced
//!   (invariants.md: durable-before-ack).
//! * Nothing may be written after an error, because the contents of the disk are then unknown
//!   (invariants.md: fail-stop-on-disk-error).

use codec::log::{HardState, Identity, LogBase, LogEntry};
use store::{LogStore, StoreError};

/// A request from the Raft loop to the log writer.
#[derive(Debug)]
pub enum LogRequest {
    /// Appends and syncs a batch. Completion is reported through [`LogAnswers::persisted`].
    Persist(LogBatch),
    /// Removes the log entries up to `base_index`. The removal is not synced to disk, and its completion is not reported.
    Truncate { base_index: u64 },
    /// Saves the node's identity. Completion is reported through [`LogAnswers::identity_saved`].
    SaveIdentity(Box<Identity>),
    /// Resets the log to a snapshot. Completion is reported through [`LogAnswers::persisted`] and then [`LogAnswers::installed`].
    Install { number: u64, base: LogBase, hard_state: HardState },
}

/// Entries and hard state that are written and synced together.
#[derive(Debug)]
pub struct LogBatch {
    /// Number of the latest request in the batch. Acknowledging it also acknowledges all earlier requests.
    pub number: u64,
    pub entries: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
    /// Total size of the entries' payloads, including entries that a later request replaced.
    pub bytes: usize,
}

impl LogBatch {
    pub fn new(number: u64, entries: Vec<LogEntry>, hard_state: Option<HardState>) -> Self {
        let bytes = entries.iter().map(|e| e.data.len()).sum();
        Self { number, entries, hard_state, bytes }
    }

    /// Merges a later request into this batch. Its entries replace any conflicting entries, whether or not those have been
    /// synced.
    fn merge(&mut self, later: Self) {
        self.number = later.number;
        if let Some(first) = later.entries.first() {
            let keep = self.entries.partition_point(|e| e.index < first.index);
            self.entries.truncate(keep);
        }
        self.bytes += later.bytes;
        self.entries.extend(later.entries);
        self.hard_state = later.hard_state.or(self.hard_state.take());
    }
}

/// Receives the log writer's notifications about completed writes.
pub trait LogAnswers {
    /// Called after a batch has been synced and before it is acknowledged.
    fn synced(&mut self, batch: &LogBatch);
    /// Sends `Event::Persisted` to the Raft loop.
    fn persisted(&mut self, number: u64);
    /// Wakes the Raft loop, which is waiting for the identity to be saved.
    fn identity_saved(&mut self);
    /// Notifies the apply loop that the log now refers to the new state directory, so that the directory can be used.
    fn installed(&mut self);
}

/// Batches requests and writes them to the log store. See the module documentation for the invariants.
pub struct LogWriter {
    batch_bytes_max: usize,
    /// A request that was dequeued while building a batch but could not be merged into it. It is handled next.
    next: Option<LogRequest>,
}

impl LogWriter {
    /// Creates the writer. Requests are added to a batch until it reaches `batch_bytes_max`, so the last request can exceed that
    /// limit.
    pub fn new(batch_bytes_max: usize) -> Self {
        Self { batch_bytes_max, next: None }
    }

    /// Returns the next request, merged with the queued requests that can be written in the same batch.
    pub fn take(&mut self, mut waiting: impl FnMut() -> Option<LogRequest>) -> Option<LogRequest> {
        let mut request = self.next.take().or_else(&mut waiting)?;
        if let LogRequest::Persist(batch) = &mut request {
            while batch.bytes < self.batch_bytes_max {
                match waiting() {
                    Some(LogRequest::Persist(later)) => batch.merge(later),
                    other => {
                        self.next = other;
                        break;
                    }
                }
            }
        }
        Some(request)
    }

    /// Writes a request from [`LogWriter::take`] and reports its completion.
    ///
    /// # Errors
    /// Returns any error from the store. The node must then stop.
    pub fn write(&self, log: &mut dyn LogStore, request: LogRequest, answers: &mut impl LogAnswers) -> Result<(), StoreError> {
        match request {
            LogRequest::Persist(batch) => {
                failpoint::point!("runtime::log_writer::append_before");
                log.append(&batch.entries, batch.hard_state.as_ref())?;
                answers.synced(&batch);
                failpoint::point!("runtime::log_writer::ack_before");
                answers.persisted(batch.number);
                failpoint::point!("runtime::log_writer::ack_after");
                log.tick_witness()
            }
            LogRequest::Truncate { base_index } => log.truncate_prefix(base_index),
            LogRequest::SaveIdentity(identity) => {
                log.save_identity(&identity)?;
                answers.identity_saved();
                Ok(())
            }
            LogRequest::Install { number, base, hard_state } => {
                log.install(base, &hard_state)?;
                // Notify Raft before the apply loop. Otherwise the apply loop could report the snapshot's index as applied before
                // Raft knows that the log is durable up to that index.
                answers.persisted(number);
                answers.installed();
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use codec::log::EntryKind;

    fn entries(range: std::ops::Range<u64>, term: u64) -> Vec<LogEntry> {
        range.map(|index| LogEntry { index, term, kind: EntryKind::Normal, data: vec![1; 10].into() }).collect()
    }

    /// Entries 5 to 7 of term 1, a vote, and entries 7 and 8 of term 2 merge into one append without the old entry 7.
    #[test]
    fn merged_requests_equal_the_same_requests_in_order() {
        let mut batch = LogBatch::new(1, entries(5..8, 1), None);
        batch.merge(LogBatch::new(2, Vec::new(), Some(HardState { term: 2, vote: 3, commit: 6 })));
        batch.merge(LogBatch::new(3, entries(7..9, 2), None));
        let got: Vec<(u64, u64)> = batch.entries.iter().map(|e| (e.index, e.term)).collect();
        assert_eq!(got, [(5, 1), (6, 1), (7, 2), (8, 2)]);
        assert_eq!((batch.number, batch.hard_state.map(|h| h.vote)), (3, Some(3)));
    }

    /// With 10-byte requests and a limit of 20 bytes, the batches are (1, 2), (3, 4), the truncation, and (5), in that order.
    #[test]
    fn a_batch_ends_at_the_size_limit_or_at_another_kind_of_request() {
        let persist = |n: u64| LogRequest::Persist(LogBatch::new(n, entries(n..n + 1, 1), None));
        let mut waiting: VecDeque<LogRequest> = (1..5).map(persist).collect();
        waiting.extend([LogRequest::Truncate { base_index: 1 }, persist(5)]);
        let mut writer = LogWriter::new(20);
        let mut taken = Vec::new();
        while let Some(request) = writer.take(|| waiting.pop_front()) {
            taken.push(if let LogRequest::Persist(batch) = request { batch.number } else { 0 });
        }
        assert_eq!(taken, [2, 4, 0, 5]);
    }
}
