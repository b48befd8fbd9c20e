//! Recomputes the state hash from all rows in the background, at a limited rate.
//!
//! The rows are read from a consistent view taken at the log entry that requested the check. The apply thread blocks only until
//! that view has been taken.

use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::integrity::VerifyResult;
use codec::row::ReadError;
use crossbeam_channel::{Receiver, Sender, bounded};
use node::{CheckApplied, Event};
use store::rocks::RocksState;
use store::{StateStore, meta_of, state_hash_paced};

use super::raft_thread::{RaftSender, ToRaft};

/// Maximum time that the apply thread waits for the verifier thread to take a point-in-time view of the state.
const VIEW_TIMEOUT: Duration = Duration::from_secs(1);
/// The rate limit is checked each time this many bytes have been read.
const PACE_BYTES: u64 = 1 << 20;

/// A request to verify the rows as they are now.
pub(super) struct VerifyJob {
    pub state: Arc<RocksState>,
    pub checks: Vec<CheckApplied>,
    pub taken: Sender<()>,
}

/// Asks the verifier thread to hash the current rows, and returns once it has taken a point-in-time view of them. If that thread
/// is busy, the request is dropped. Whoever started the verification then gets no result from this node and has to retry.
pub(super) fn verify_now(verifier: &Sender<VerifyJob>, state: Arc<RocksState>, checks: Vec<CheckApplied>) {
    let (taken, viewed) = bounded(1);
    if verifier.try_send(VerifyJob { state, checks, taken }).is_ok() {
        let _ = viewed.recv_timeout(VIEW_TIMEOUT);
    }
}

pub(super) struct Verifier {
    pub jobs: Receiver<VerifyJob>,
    pub raft: RaftSender,
    pub bytes_per_s: u64,
}

impl Verifier {
    /// Runs until all senders are dropped.
    pub(super) fn run(self) {
        while let Ok(VerifyJob { state, checks, taken }) = self.jobs.recv() {
            let read = self.read(&state, &taken);
            drop(state);
            let result = match read {
                Ok(result) => result,
                Err(error) if error.is_damage() => VerifyResult { error: error.to_string(), ..VerifyResult::default() },
                Err(error) => {
                    // An I/O error does not show whether the rows are damaged, so send no result. Whoever started the
                    // verification gets the other nodes' results and can retry.
                    log::error!("cannot verify the state on this node: {error}. Check the disk and run the verification again");
                    continue;
                }
            };
            for check in checks {
                let result = VerifyResult { verify: check.verify, index: check.at, ..result.clone() };
                if self.raft.send(ToRaft::event(Event::Verified(result))).is_err() {
                    return;
                }
            }
        }
    }

    fn read(&self, state: &RocksState, taken: &Sender<()>) -> Result<VerifyResult, ReadError> {
        let view = state.view();
        // The point-in-time view has been taken, so the apply thread may continue. Sending fails if it has already stopped
        // waiting.
        let _ = taken.send(());
        let mut pace = Pace::new(self.bytes_per_s);
        let kept = meta_of(&*view).map(|meta| meta.map(|m| m.hash).unwrap_or_default());
        let kept = kept?;
        let hashed = state_hash_paced(&*view, &mut |bytes| pace.read(bytes))?;
        Ok(VerifyResult {
            kept,
            computed: hashed.sum.to_be_bytes().to_vec(),
            rows: hashed.rows,
            bytes: hashed.bytes,
            ..VerifyResult::default()
        })
    }
}

/// Limits the read rate by sleeping.
struct Pace {
    bytes_per_s: u64,
    begun: Instant,
    bytes: u64,
    paused_at: u64,
}

impl Pace {
    fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s: bytes_per_s.max(1), begun: Instant::now(), bytes: 0, paused_at: 0 }
    }

    fn read(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes < self.paused_at + PACE_BYTES {
            return;
        }
        self.paused_at = self.bytes;
        let due = Duration::from_secs_f64(self.bytes as f64 / self.bytes_per_s as f64);
        std::thread::sleep(due.saturating_sub(self.begun.elapsed()));
    }
}
