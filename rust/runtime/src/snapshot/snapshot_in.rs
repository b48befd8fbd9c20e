//! Receives a snapshot's files into a separate directory that survives restarts.
//!
//! The raft thread is notified only after every file is complete, verified and synced, and the rows match their hash
//! (invariants.md: snapshot-synced-before-install). An interrupted transfer leaves its files for the next transfer of the same
//! checkpoint.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use codec::peer::{Lane, PeerBody, SnapshotAnswer, SnapshotOffer};
use crossbeam_channel::{Receiver, RecvTimeoutError};
use loops::verify_snapshot;
use node::Event;
use store::rocks::DataDirectory;
use transport::NetHandle;

use super::incoming::{Incoming, check_offer, decode_offer, encode_offer, same_files};
use super::transfers::{Direction, Transfers};
use crate::host::{RaftSender, StateCell, ToRaft};
use crate::telemetry::Metrics;

/// How long the files of an interrupted transfer are kept. No sender keeps its checkpoint longer than this.
const IDLE: Duration = Duration::from_micros(2 * node::SNAPSHOT_RESUME_US);

/// The time between two copies of the latest answer. Without a copy, a lost answer would keep its sender waiting for minutes.
const ANSWER_PAUSE: Duration = Duration::from_secs(2);
const ANSWER_COPIES: u32 = 300;

/// The latest answer to a snapshot. Its sender ignores all copies after the first.
pub(crate) struct Repeated {
    to: u64,
    answer: SnapshotAnswer,
    copies_left: u32,
}

pub(crate) struct SnapshotReceiver {
    pub directory: Arc<DataDirectory>,
    pub state: Arc<StateCell>,
    pub net: NetHandle,
    pub messages: Receiver<(u64, PeerBody)>,
    pub raft: RaftSender,
    pub metrics: Arc<Metrics>,
    pub transfers: Arc<Transfers>,
    pub repeated: Option<Repeated>,
}

impl SnapshotReceiver {
    /// Receives one transfer at a time until all senders are dropped. A new offer aborts the current transfer.
    pub(crate) fn run(mut self) {
        let mut current: Option<Incoming> = None;
        loop {
            let (from, body) = match self.messages.recv_timeout(if self.repeated.is_some() { ANSWER_PAUSE } else { IDLE }) {
                Ok(message) => message,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) if self.repeated.is_some() => {
                    self.repeat_answer();
                    continue;
                }
                Err(RecvTimeoutError::Timeout) => {
                    current = None;
                    self.discard();
                    continue;
                }
            };
            self.net.resume();
            match body {
                PeerBody::SnapshotOffer(offer) => {
                    (current, self.repeated) = (None, None);
                    let (transfer, index) = (offer.transfer, offer.index);
                    match self.begin(from, offer) {
                        Ok(begun) => current = self.go_on(begun),
                        Err(reason) => self.refuse(from, transfer, index, reason),
                    }
                }
                PeerBody::SnapshotChunk(chunk) => {
                    // Ignore chunks that were still in flight when their transfer was aborted.
                    let Some(mut incoming) = current.take_if(|c| c.from == from && c.offer.transfer == chunk.transfer) else {
                        continue;
                    };
                    failpoint::point!("runtime::snapshot_in::chunk");
                    match incoming.write(&chunk) {
                        Ok(()) => {
                            self.transfers.moved(Direction::In, chunk.data.len() as u64);
                            self.metrics.snapshot_bytes_received.fetch_add(chunk.data.len() as u64, Ordering::Relaxed);
                            current = self.go_on(incoming);
                        }
                        Err(reason) => {
                            self.metrics.snapshot_chunks_refused.fetch_add(1, Ordering::Relaxed);
                            self.refuse(from, incoming.offer.transfer, incoming.offer.index, reason);
                        }
                    }
                }
                PeerBody::SnapshotAnswer(answer) => {
                    self.repeated = Some(Repeated { to: from, answer, copies_left: ANSWER_COPIES })
                }
                _ => {}
            }
        }
    }

    fn repeat_answer(&mut self) {
        let Some(mut repeated) = self.repeated.take() else { return };
        // A copy that cannot be sent is followed by the next one.
        let _ = self.net.send(repeated.to, Lane::Control, PeerBody::SnapshotAnswer(repeated.answer.clone()));
        repeated.copies_left -= 1;
        self.repeated = (repeated.copies_left > 0).then_some(repeated);
    }

    /// Starts a transfer. Reuses the files of an earlier transfer if they belong to the same checkpoint.
    fn begin(&self, from: u64, offer: SnapshotOffer) -> Result<Incoming, String> {
        check_offer(&offer)?;
        let failed = |e: store::StoreError| e.to_string();
        self.transfers.begin(Direction::In, from, offer.index, offer.files.iter().map(|f| f.bytes).sum(), "checking");
        let known = self.directory.incoming_offer().map_err(failed)?.and_then(|bytes| decode_offer(&bytes));
        let incoming = if offer.resumable && known.is_some_and(|known| same_files(&known, &offer)) {
            Incoming::resume(from, offer, self.directory.incoming_path())?
        } else {
            let path = self.directory.begin_incoming(&encode_offer(&offer)).map_err(failed)?;
            Incoming::begin(from, offer, path)
        };
        failpoint::point!("runtime::snapshot_in::begun");
        self.transfers.resumed(Direction::In, incoming.bytes_done());
        self.transfers.phase(Direction::In, "receiving");
        if incoming.offer.resumable {
            // Ignore a send error. It means that the connection is down, which the snapshot's sender detects by itself.
            let _ = self.net.send(from, Lane::Control, PeerBody::SnapshotResume(incoming.place()));
        }
        Ok(incoming)
    }

    /// Finishes the transfer if all files have arrived. Returns it if more chunks are expected.
    fn go_on(&mut self, mut incoming: Incoming) -> Option<Incoming> {
        match incoming.complete() {
            Ok(false) => return Some(incoming),
            Ok(true) => self.finish(incoming),
            Err(reason) => self.refuse(incoming.from, incoming.offer.transfer, incoming.offer.index, reason),
        }
        None
    }

    fn finish(&mut self, incoming: Incoming) {
        failpoint::point!("runtime::snapshot_in::received");
        self.transfers.phase(Direction::In, "checking");
        let Incoming { from, offer, .. } = incoming;
        let state_dir = match self.verify(&offer).and_then(|()| self.directory.finish_incoming().map_err(|e| e.to_string())) {
            Ok(state_dir) => state_dir,
            Err(reason) => {
                // Delete the files instead of keeping them for a resumed transfer. They arrived intact, so the same files would
                // fail this check again.
                self.discard();
                return self.refuse(from, offer.transfer, offer.index, reason);
            }
        };
        failpoint::point!("runtime::snapshot_in::verified");
        self.state.expect(state_dir.clone());
        self.metrics.snapshots_received.fetch_add(1, Ordering::Relaxed);
        self.transfers.end(Direction::In);
        let event = Event::SnapshotReceived { from, transfer: offer.transfer, state_dir, raft_message: offer.raft_message };
        // Sending fails only if the raft thread has already exited.
        let _ = self.raft.send(ToRaft::event(event));
    }

    /// Reads every row and rejects a snapshot that does not match its own state hash.
    fn verify(&self, offer: &SnapshotOffer) -> Result<(), String> {
        let state = self.directory.read_state(&self.directory.incoming_path()).map_err(|e| e.to_string())?;
        verify_snapshot(&state, offer.index).map(drop)
    }

    fn discard(&self) {
        if let Err(error) = self.directory.discard_incoming() {
            // The deletion is retried when the next snapshot transfer starts.
            log::warn!("{error}");
        }
    }

    fn refuse(&mut self, to: u64, transfer: u64, index: u64, reason: String) {
        log::warn!("rejected the snapshot from Raft id {to:016x}: {reason}. The sender will retry");
        self.transfers.end(Direction::In);
        let answer = SnapshotAnswer { transfer, index, installed: false, reason };
        self.repeated = Some(Repeated { to, answer, copies_left: ANSWER_COPIES });
        self.repeat_answer();
    }
}
