//! Writes the log: take one request, drain to a bound, sync once, answer all.
//!
//! What always holds:
//! * requests take effect in the order in which they came, and each is answered after it was synced
//!   (invariants.md: durable-before-ack);
//! * after an error nothing may be written any more: what the disk holds is unknown (invariants.md: fail-stop-on-disk-error).

use codec::log::{HardState, Identity, LogBase, LogEntry};
use store::{LogStore, StoreError};

/// What the raft loop wants written.
#[derive(Debug)]
pub enum LogRequest {
    /// Answered by [`LogAnswers::persisted`].
    Persist(LogBatch),
    /// Not synced, and not answered.
    Truncate { base_index: u64 },
    /// Answered by [`LogAnswers::identity_saved`].
    SaveIdentity(Box<Identity>),
    /// Answered by [`LogAnswers::persisted`], and then by [`LogAnswers::installed`].
    Install { number: u64, base: LogBase, hard_state: HardState },
}

/// Entries and hard state that are synced by one append.
#[derive(Debug)]
pub struct LogBatch {
    /// Of the newest request in it: it stands for all before it.
    pub number: u64,
    pub entries: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
    /// Of the entries' data; those that a later request replaced count, too.
    pub bytes: usize,
}

impl LogBatch {
    pub fn new(number: u64, entries: Vec<LogEntry>, hard_state: Option<HardState>) -> Self {
        let bytes = entries.iter().map(|e| e.data.len()).sum();
        Self { number, entries, hard_state, bytes }
    }

    /// Adds a later request. Its entries replace what they conflict with, synced or not.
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

/// Who hears of a write.
pub trait LogAnswers {
    /// The batch is synced, and nobody knows yet.
    fn synced(&mut self, batch: &LogBatch);
    /// For the raft loop: `Event::Persisted`.
    fn persisted(&mut self, number: u64);
    /// For the raft loop, which waits for it.
    fn identity_saved(&mut self);
    /// For the apply loop, which waits for it before it uses the state directory that the log names now.
    fn installed(&mut self);
}

/// See the head of this file.
pub struct LogWriter {
    batch_bytes_max: usize,
    /// It came behind a batch, and could not be merged with it.
    next: Option<LogRequest>,
}

impl LogWriter {
    /// An append is begun with at most `batch_bytes_max` bytes, and the request that goes beyond.
    pub fn new(batch_bytes_max: usize) -> Self {
        Self { batch_bytes_max, next: None }
    }

    /// The next request, with all that wait and can be written together with it.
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

    /// Writes what [`LogWriter::take`] gave, and answers.
    ///
    /// # Errors
    /// Of the store: the node must stop.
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
                // Before the apply loop goes on: Raft must not hear of a state beyond what it knows to be on the disk.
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

    /// append 5..8 of term 1 · save a vote · append 7..9 of term 2, cutting 7 → one append without the old 7.
    #[test]
    fn merged_requests_equal_the_same_requests_in_order() {
        let mut batch = LogBatch::new(1, entries(5..8, 1), None);
        batch.merge(LogBatch::new(2, Vec::new(), Some(HardState { term: 2, vote: 3, commit: 6 })));
        batch.merge(LogBatch::new(3, entries(7..9, 2), None));
        let got: Vec<(u64, u64)> = batch.entries.iter().map(|e| (e.index, e.term)).collect();
        assert_eq!(got, [(5, 1), (6, 1), (7, 2), (8, 2)]);
        assert_eq!((batch.number, batch.hard_state.map(|h| h.vote)), (3, Some(3)));
    }

    /// 10 bytes each, at most 20 begun: 1, 2 · 3, 4 | truncate | 5 → what cannot be merged comes next, and in order.
    #[test]
    fn a_batch_ends_at_its_bound_and_before_another_request() {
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
