//! The only thread that writes the log. It connects [`loops::LogWriter`] to its channels.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use loops::{LogAnswers, LogBatch, LogRequest, LogWriter};
use node::Event;
use store::{LogStore, StoreError};

use super::raft_thread::{RaftSender, ToRaft};
use super::threads::receive;
use crate::telemetry::Metrics;

/// Maximum delay before the witness file is updated after a log write. That file records how far the log reached, so that lost
/// entries can be detected at startup.
const WITNESS_LAG: Duration = Duration::from_millis(100);

pub(super) struct LogThread {
    pub writer: LogWriter,
    pub log: Box<dyn LogStore>,
    pub requests: Receiver<LogRequest>,
    pub answers: Answers,
    /// The index up to which the log has been truncated, shared with the threads that read the log.
    pub base_index: Arc<AtomicU64>,
}

/// Channels to the threads that wait for log writes. Send errors are ignored: they mean that the receiver has exited.
pub(super) struct Answers {
    pub raft: RaftSender,
    /// Notifies the raft thread that the identity was saved.
    pub saved: Sender<()>,
    /// Notifies the apply thread once for each snapshot install.
    pub installed: Sender<()>,
    pub metrics: Arc<Metrics>,
    /// When processing of the current request started.
    pub taken_at: Instant,
}

impl LogThread {
    /// Runs until all senders are dropped or a write fails. After a failed write the node must stop, because the contents of the
    /// disk are unknown.
    pub(super) fn run(mut self) {
        if let Err(error) = self.serve() {
            let _ = self.answers.raft.send(ToRaft::Halt(format!("the log cannot be written: {error}. Then restart the node")));
        }
    }

    fn serve(&mut self) -> Result<(), StoreError> {
        let mut first = None;
        loop {
            let Some(request) = self.writer.take(|| first.take().or_else(|| self.requests.try_recv().ok())) else {
                first = self.receive()?;
                if first.is_none() {
                    return Ok(());
                }
                continue;
            };
            self.answers.taken_at = Instant::now();
            self.writer.write(self.log.as_mut(), request, &mut self.answers)?;
            self.base_index.store(self.log.base().index, Ordering::Release);
        }
    }

    fn receive(&mut self) -> Result<Option<LogRequest>, StoreError> {
        match receive(&self.requests, self.log.witness_behind().then_some(WITNESS_LAG)) {
            Ok(request) => Ok(Some(request)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => {
                self.log.tick_witness()?;
                Ok(receive(&self.requests, None).ok())
            }
        }
    }
}

impl LogAnswers for Answers {
    fn synced(&mut self, batch: &LogBatch) {
        self.metrics.fsync_us.record(self.taken_at.elapsed().as_micros() as u64);
        self.metrics.log_batch_entries.record(batch.entries.len() as u64);
        self.metrics.log_batch_bytes.record(batch.bytes as u64);
    }

    fn persisted(&mut self, number: u64) {
        let _ = self.raft.send(ToRaft::event(Event::Persisted { number }));
    }

    fn identity_saved(&mut self) {
        let _ = self.saved.send(());
    }

    fn installed(&mut self) {
        let _ = self.installed.send(());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use codec::log::{EntryKind, LogEntry};
    use crossbeam_channel::unbounded;
    use store::memory::MemoryLog;

    fn persist(number: u64) -> LogRequest {
        let entry = LogEntry { index: number, term: 1, kind: EntryKind::Normal, data: vec![1; 10].into() };
        LogRequest::Persist(LogBatch::new(number, vec![entry], None))
    }

    fn thread(log: MemoryLog) -> (Sender<LogRequest>, Receiver<ToRaft>, LogThread) {
        let (requests_in, requests) = unbounded();
        let (raft, heard) = unbounded();
        let (saved, installed) = (unbounded().0, unbounded().0);
        let answers = Answers { raft: raft.into(), saved, installed, metrics: Arc::default(), taken_at: Instant::now() };
        let (writer, base_index) = (LogWriter::new(1 << 20), Arc::default());
        (requests_in, heard, LogThread { writer, log: Box::new(log), requests, answers, base_index })
    }

    /// Three queued requests produce one sync and one acknowledgement that covers all three.
    #[test]
    fn queued_requests_share_one_sync() {
        let (requests, heard, thread) = thread(MemoryLog::new("state-1"));
        let metrics = thread.answers.metrics.clone();
        (1..4).for_each(|number| requests.send(persist(number)).unwrap());
        drop(requests);
        thread.run();
        let heard: Vec<ToRaft> = heard.iter().collect();
        assert!(matches!(&heard[..], [ToRaft::Event(e)] if matches!(**e, Event::Persisted { number: 3 })), "{heard:?}");
        assert_eq!(metrics.fsync_us.view().count, 1);
    }

    /// After a failed write the node is halted. Nothing is acknowledged or retried.
    #[test]
    fn a_failed_sync_stops_the_node() {
        let mut log = MemoryLog::new("state-1");
        log.fail_next_write();
        let (requests, heard, thread) = thread(log);
        for request in [persist(1), LogRequest::Truncate { base_index: 0 }, persist(2)] {
            requests.send(request).unwrap();
        }
        thread.run();
        let heard: Vec<ToRaft> = heard.iter().collect();
        assert!(matches!(&heard[..], [ToRaft::Halt(reason)] if reason.contains("cannot be written")), "{heard:?}");
    }
}
