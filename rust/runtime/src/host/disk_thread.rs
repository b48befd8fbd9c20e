//! The threads that do slow disk work other than log writes. They connect [`loops::work_on_disk`] and [`loops::read_entries`] to
//! their channels.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use loops::{DiskHost, DiskRequest, Fetch, Input, work_on_disk};
use node::Event;
use store::rocks::{DataDirectory, RocksState};
use store::{LogReader, StateStore, StoreError};

use super::raft_thread::{RaftSender, ToRaft};
use super::state_cell::StateCell;
use crate::snapshot::Checkpoints;
use crate::telemetry::{LoadSampler, Metrics};

const LOAD_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct DiskThread {
    pub requests: Receiver<DiskRequest>,
    pub raft: RaftSender,
    pub metrics: Arc<Metrics>,
    pub host: Host,
}

/// Gives the disk thread access to the current state store and the data directory.
pub(super) struct Host {
    pub state: Arc<StateCell>,
    pub directory: Arc<DataDirectory>,
    pub checkpoints: Arc<Checkpoints>,
}

impl DiskThread {
    /// Runs until all senders are dropped.
    pub(super) fn run(mut self) {
        while let Ok(request) = self.requests.recv() {
            let flushed = request == DiskRequest::Flush;
            let started = Instant::now();
            let Some(answer) = work_on_disk(request, &mut self.host) else { continue };
            let took_us = started.elapsed().as_micros() as u64;
            match &answer {
                Input::Event(Event::Flushed { .. }) => self.metrics.flush_us.record(took_us),
                Input::Event(Event::SnapshotMade { .. }) => self.metrics.checkpoint_us.record(took_us),
                _ => {}
            }
            if self.raft.send(answer.into()).is_err() {
                return;
            }
            if flushed {
                merge_small_tables(&self.host.state.get());
            }
        }
    }
}

impl Host {
    fn draft_path(&self) -> PathBuf {
        self.directory.path().join("snapshots").join("making")
    }
}

fn failed(cause: std::io::Error) -> StoreError {
    StoreError::Failed { what: "the checkpoint".to_owned(), cause: cause.to_string() }
}

impl DiskHost for Host {
    type Copy = RocksState;

    fn flush(&mut self) -> Result<u64, StoreError> {
        self.state.get().flush()
    }

    fn prune(&mut self) -> Result<(), StoreError> {
        self.checkpoints.prune(&self.directory)
    }

    fn copy(&mut self) -> Result<RocksState, StoreError> {
        let path = self.draft_path();
        std::fs::create_dir_all(path.parent().unwrap_or(&path)).map_err(failed)?;
        self.state.get().checkpoint(&path)?;
        self.directory.read_state(&path)
    }

    fn name(&mut self, copy: RocksState, index: u64) -> Result<(), StoreError> {
        drop(copy);
        let path = self.directory.snapshot_path(index);
        failpoint::point!("runtime::disk_thread::checkpoint_unnamed");
        if !path.exists() {
            std::fs::rename(self.draft_path(), &path).map_err(failed)?;
        }
        failpoint::point!("runtime::disk_thread::checkpoint_named");
        self.checkpoints.made(index);
        Ok(())
    }

    fn remove(&mut self, state_dir: &str) {
        if let Err(error) = self.directory.remove_state_dir(state_dir) {
            // Nothing refers to the directory, so the node deletes it at the next startup.
            log::warn!("{error}");
        }
        self.state.forget(state_dir);
    }
}

/// Merges small table files after a flush has been acknowledged. A failure is harmless and only leaves more files.
fn merge_small_tables(state: &RocksState) {
    if let Err(error) = state.merge_small_tables() {
        log::warn!("{error}");
    }
}

/// Reads log entries for lagging followers and samples the host's load once a second. Runs until all senders are dropped.
pub(super) fn read_entries(reader: Arc<dyn LogReader>, requests: Receiver<Fetch>, raft: RaftSender) {
    let mut sampler = LoadSampler::default();
    loop {
        let answer = match requests.recv_timeout(LOAD_INTERVAL) {
            Ok(fetch) => loops::read_entries(reader.as_ref(), fetch).into(),
            Err(RecvTimeoutError::Timeout) => match sampler.sample() {
                Some(load_bp) => ToRaft::Load(load_bp),
                None => continue,
            },
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if raft.send(answer).is_err() {
            return;
        }
    }
}
