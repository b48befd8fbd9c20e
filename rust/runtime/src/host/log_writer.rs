//! The one thread that writes the log: [`loops::LogWriter`] between its channels.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use loops::{LogAnswers, LogBatch, LogRequest, LogWriter};
use node::Event;
use store::{LogStore, StoreError};

use super::raft_thread::ToRaft;
use crate::telemetry::Metrics;

/// The witness file may lag behind the log by this much.
const WITNESS_LAG: Duration = Duration::from_millis(100);

pub(super) struct LogThread {
    pub writer: LogWriter,
    pub log: Box<dyn LogStore>,
    pub requests: Receiver<LogRequest>,
    pub answers: Answers,
    /// Base of the log, for readers.
    pub base_index: Arc<AtomicU64>,
}

/// To the threads that wait. One that has ended listens no longer.
pub(super) struct Answers {
    pub raft: Sender<ToRaft>,
    /// To the raft thread: the identity is saved.
    pub saved: Sender<()>,
    /// To the apply thread, once for each install.
    pub installed: Sender<()>,
    pub metrics: Arc<Metrics>,
    /// When the request in hand was taken.
    pub taken_at: Instant,
}

impl LogThread {
    /// Runs until all senders are gone, or a write fails: then the node must stop, because what the
    /// disk holds is unknown.
    pub(super) fn run(mut self) {
        if let Err(error) = self.serve() {
            let _ = self.answers.raft.send(ToRaft::Halt(format!("the log cannot be written: {error}")));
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
        if !self.log.witness_behind() {
            return Ok(self.requests.recv().ok());
        }
        match self.requests.recv_timeout(WITNESS_LAG) {
            Ok(request) => Ok(Some(request)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => {
                self.log.tick_witness()?;
                Ok(self.requests.recv().ok())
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
        let answers = Answers { raft, saved, installed, metrics: Arc::default(), taken_at: Instant::now() };
        let (writer, base_index) = (LogWriter::new(1 << 20), Arc::default());
        (requests_in, heard, LogThread { writer, log: Box::new(log), requests, answers, base_index })
    }

    /// Three requests wait → one sync, and one answer that stands for all.
    #[test]
    fn what_waits_is_synced_together() {
        let (requests, heard, thread) = thread(MemoryLog::new("state-1"));
        let metrics = thread.answers.metrics.clone();
        (1..4).for_each(|number| requests.send(persist(number)).unwrap());
        drop(requests);
        thread.run();
        let heard: Vec<ToRaft> = heard.iter().collect();
        assert!(matches!(&heard[..], [ToRaft::Event(e)] if matches!(**e, Event::Persisted { number: 3 })), "{heard:?}");
        assert_eq!(metrics.fsync_us.view().count, 1);
    }

    /// A write fails → the node is told to stop, nothing is acknowledged, and nothing is tried again.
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
