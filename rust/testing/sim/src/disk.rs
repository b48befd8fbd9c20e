//! One node's simulated disk, with its log, state and checkpoints. It models which data survives a crash.
//!
//! * Killing the process keeps every completed log write, whether or not it was synced. A log write in progress is kept entirely
//!   or not at all. The state keeps only flushed rows (like RocksDB without a WAL), which may be more than the node knew to be
//!   flushed.
//! * A power loss can also undo unsynced log truncations. A log write in progress is kept, lost or torn. A torn record at the end
//!   of the log is detected by its checksum and dropped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use codec::log::{HardState, Identity, LogBase, LogEntry};
use codec::row::StateRead;
use loops::{DiskHost, LogBatch};
use store::memory::{MemoryDisk, MemoryLog, MemoryState};
use store::{LogStore, StateStore, StoreError, meta_of};

use crate::rng::Rng;

const FIRST_STATE_DIR: &str = "state-1";

pub struct Disk {
    pub log: MemoryLog,
    pub state: MemoryState,
    pub directories: MemoryDisk,
    /// Name of the directory that holds `state`.
    state_dir: String,
    next_dir: u64,
    /// Log indexes of the checkpoints that the running process has created.
    pub checkpoints: BTreeSet<u64>,
    /// Whether the log ends with a torn record that was never synced.
    torn_tail: bool,
    /// Index of a synced log record that has since been corrupted.
    rotten: Option<u64>,
    /// Whether this is an observer's disk, whose log holds only the name of the state directory.
    pub without_log: bool,
    state_unsynced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    Kill,
    Power,
}

/// The data that a starting process reads from its disk.
pub struct Found {
    pub identity: Identity,
    pub hard_state: HardState,
    pub base: LogBase,
    pub entries: Vec<LogEntry>,
}

/// Temporary path of a checkpoint that is being created.
const DRAFT: &str = "snapshots/making";

impl DiskHost for Disk {
    type Copy = MemoryState;

    fn flush(&mut self) -> Result<u64, StoreError> {
        self.state_unsynced = false;
        self.state.flush()
    }

    /// Deletes all checkpoints except the newest.
    fn prune(&mut self) -> Result<(), StoreError> {
        let newest = self.checkpoints.pop_last();
        for index in std::mem::replace(&mut self.checkpoints, newest.into_iter().collect()) {
            self.directories.remove(&Self::checkpoint_path(index));
        }
        self.directories.remove(Path::new(DRAFT));
        Ok(())
    }

    fn copy(&mut self) -> Result<MemoryState, StoreError> {
        self.state.checkpoint(Path::new(DRAFT))?;
        MemoryState::open(&self.directories, Path::new(DRAFT))
    }

    fn name(&mut self, _: MemoryState, index: u64) -> Result<(), StoreError> {
        if self.checkpoints.insert(index) {
            self.directories.copy(Path::new(DRAFT), &self.directories, &Self::checkpoint_path(index));
        }
        self.directories.remove(Path::new(DRAFT));
        Ok(())
    }

    fn remove(&mut self, state_dir: &str) {
        self.directories.remove(Path::new(state_dir));
    }
}

impl Disk {
    pub fn new(identity: Identity) -> Self {
        let directories = MemoryDisk::default();
        let mut log = MemoryLog::new(FIRST_STATE_DIR);
        log.save_identity(&identity).expect("saving an identity on an empty disk should succeed");
        let state = MemoryState::new(&directories);
        let state_dir = FIRST_STATE_DIR.to_owned();
        Self {
            log,
            state,
            directories,
            state_dir,
            next_dir: 2,
            checkpoints: BTreeSet::new(),
            torn_tail: false,
            rotten: None,
            state_unsynced: false,
            without_log: false,
        }
    }

    pub fn checkpoint_path(index: u64) -> PathBuf {
        PathBuf::from(format!("snapshots/{index}"))
    }

    /// Returns an unused directory name for a received snapshot.
    pub fn new_state_dir(&mut self) -> String {
        let name = format!("state-{}", self.next_dir);
        self.next_dir += 1;
        name
    }

    /// Switches to another state directory.
    pub fn use_state(&mut self, state: MemoryState, state_dir: String) {
        (self.state, self.state_dir) = (state, state_dir);
        self.state_unsynced = mutant::active("install-before-durable");
    }

    /// Corrupts a synced record in the middle of the log. Returns false if the log is too short to have one.
    pub fn rot(&mut self, rng: &mut Rng) -> bool {
        let (low, high) = (self.log.base().index + 1, self.log.last_index());
        if high <= low {
            return false;
        }
        self.rotten = Some(rng.range(low, high));
        true
    }

    pub fn is_rotten(&self) -> bool {
        self.rotten.is_some()
    }

    /// Simulates a crash during the log write `writing`, if any. Returns a description of what happened to that write.
    pub fn crash(&mut self, how: Crash, writing: Option<LogBatch>, rng: &mut Rng) -> &'static str {
        let mut fate = "nothing was being written";
        let mut log = std::mem::replace(&mut self.log, MemoryLog::new(FIRST_STATE_DIR)).reopen();
        if let Some(writing) = writing {
            fate = match (how, rng.below(3)) {
                (_, 0) => {
                    log.append(&writing.entries, writing.hard_state.as_ref())
                        .expect("a batch from the log writer should be a valid append");
                    "the write in progress was completed"
                }
                (Crash::Power, 1) => {
                    self.torn_tail = true;
                    "the write in progress was torn and dropped"
                }
                _ => "the write in progress was lost",
            };
        }
        // A power loss may undo unsynced log changes. Half of the time, keep them, as if the kernel had already written them to
        // disk.
        self.log = if how == Crash::Power && rng.chance(5_000) { log.crash() } else { log };
        if rng.chance(2_500) {
            // Sometimes flush the state before the crash, because RocksDB flushes full memtables on its own. The flush fails if
            // an earlier write has failed, so ignore the error.
            let _ = self.state.flush();
        }
        if how == Crash::Power && self.state_unsynced {
            self.directories.remove(Path::new(&std::mem::take(&mut self.state_dir)));
        }
        let state = std::mem::replace(&mut self.state, MemoryState::new(&self.directories));
        self.state = state.crash().expect("flushed rows should be readable");
        for index in std::mem::take(&mut self.checkpoints) {
            self.directories.remove(&Self::checkpoint_path(index));
        }
        fate
    }

    /// Opens the disk with the same startup checks as `store::rocks`.
    ///
    /// # Errors
    /// Returns a description of the damage. Crashes alone must never cause an error.
    pub fn open(&mut self) -> Result<Found, String> {
        let found = self.examine()?;
        self.rotten = None;
        Ok(found)
    }

    fn examine(&mut self) -> Result<Found, String> {
        // A partially written record at the end of the log was never synced, so dropping it loses no acknowledged data. Only
        // damage to a synced record is an error.
        if std::mem::take(&mut self.torn_tail) && mutant::active("torn-tail-is-corruption") {
            return Err("the last record of the log is torn".to_owned());
        }
        if let Some(index) = self.rotten {
            if !mutant::active("corruption-is-torn-tail") {
                return Err(format!("entry {index} of the log is damaged"));
            }
            self.log.lose_tail(index);
        }
        let base = self.log.base().clone();
        if base.state_dir != self.state_dir {
            let state = MemoryState::open(&self.directories, Path::new(&base.state_dir)).map_err(|e| e.to_string())?;
            self.use_state(state, base.state_dir.clone());
        }
        let meta = meta_of(&self.state as &dyn StateRead).map_err(|e| e.to_string())?;
        let last = self.log.last_index();
        if let Some(meta) = &meta {
            if meta.applied_index < base.index {
                return Err(format!("the state ends with entry {}, but the log begins after {}", meta.applied_index, base.index));
            }
            if self.without_log {
                // An observer keeps no log entries, so it is normal for its applied index to be beyond the end of the log.
            } else if meta.applied_index > last {
                return Err(format!("the log ends with entry {last}, but the state has flushed entry {}", meta.applied_index));
            }
            if !self.without_log {
                self.log.raise_commit(meta.applied_index).map_err(|e| e.to_string())?;
            }
        } else if base.index > 0 {
            return Err(format!("the state has no rows, but the log begins after {}", base.index));
        }
        let identity = self.log.identity().cloned().ok_or("the identity is missing")?;
        let entries = self.log.entries(base.index + 1, last + 1, u64::MAX).map_err(|e| e.to_string())?;
        Ok(Found { identity, hard_state: self.log.hard_state().clone(), base, entries })
    }
}
