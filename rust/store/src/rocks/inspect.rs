//! Reads the data directory of a stopped node without modifying any file.

use std::fs::File;
use std::path::{Path, PathBuf};

use codec::FrameKind;
use codec::log::{HardState, Identity, LogBase, LogEntry};
use rocksdb::DB;

use super::record::{self, family};
use super::{RocksOptions, RocksState, keys};
use crate::StoreError;

/// The contents of an inspected data directory.
pub struct Inspection {
    pub identity: Identity,
    pub hard_state: HardState,
    pub base: LogBase,
    /// Index of the oldest entry in the log.
    pub first_index: Option<u64>,
    /// The most recent log entries, oldest first. This is empty only if the log is empty.
    pub last_entries: Vec<LogEntry>,
    /// The state, or `None` if the state directory that the log refers to is missing.
    pub state: Option<RocksState>,
    _notes: Notes,
}

/// A temporary directory for RocksDB's info log, which RocksDB writes even in read-only mode. It is deleted on drop.
struct Notes(PathBuf);

impl Notes {
    /// Falls back to the data directory, which is the only writable place in a container with a read-only root.
    fn make(data_directory: &Path) -> Result<Self, StoreError> {
        let name = format!("taskquorum-inspect-{}", std::process::id());
        let temporary = std::env::temp_dir().join(&name);
        if std::fs::create_dir_all(&temporary).is_ok() {
            return Ok(Self(temporary));
        }
        let fallback = data_directory.join(&name);
        let what = format!("cannot create {} or {} (set TMPDIR to a writable folder)", temporary.display(), fallback.display());
        std::fs::create_dir_all(&fallback).map_err(|e| StoreError::failed(what, e))?;
        Ok(Self(fallback))
    }
}

impl Drop for Notes {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Reads a data directory, including the last `entries` entries of its log.
///
/// # Errors
/// Returns `Locked` if a node is using the directory, `Damaged` or `Unusable` if its files cannot be read, and `Failed` if it has
/// no log.
pub fn inspect(directory: &Path, options: &RocksOptions, entries: usize) -> Result<Inspection, StoreError> {
    let path = directory.join(keys::LOG_DIR);
    if !path.join("CURRENT").exists() {
        let what = format!("{} is not the data directory of a node", directory.display());
        return Err(StoreError::Unusable(format!(
            "{what}: it has no `log` subdirectory. Pass the directory that the node was started with"
        )));
    }
    refuse_while_in_use(directory)?;
    let notes = Notes::make(directory)?;
    let (cache, mut database) = (options.cache(), options.log_database(false));
    database.set_db_log_dir(&notes.0);
    let db = DB::open_cf_descriptors_read_only(&database, &path, options.log_families(&cache), false);
    let db = db.map_err(|e| record::unreadable(&path, e))?;
    let base: LogBase = record::read_meta(&db, keys::BASE, FrameKind::LogBase)?.unwrap_or_default();
    let state_path = directory.join(&base.state_dir);
    let has_state = !base.state_dir.is_empty() && state_path.join("CURRENT").exists();
    Ok(Inspection {
        identity: record::read_meta(&db, keys::IDENTITY, FrameKind::Identity)?.unwrap_or_default(),
        hard_state: record::read_meta(&db, keys::HARD_STATE, FrameKind::HardState)?.unwrap_or_default(),
        first_index: first_index(&db),
        last_entries: last_entries(&db, entries.max(1))?,
        state: has_state.then(|| RocksState::open_read_only_noting(&state_path, options, &notes.0)).transpose()?,
        base,
        _notes: notes,
    })
}

/// Fails if a running node holds the directory's lock. Trying a shared lock detects this without modifying the file.
fn refuse_while_in_use(directory: &Path) -> Result<(), StoreError> {
    let Ok(lock) = File::open(directory.join(keys::LOCK_FILE)) else { return Ok(()) };
    match lock.try_lock_shared() {
        Err(std::fs::TryLockError::WouldBlock) => Err(StoreError::Locked { path: directory.to_owned(), pid: None }),
        _ => Ok(()),
    }
}

fn first_index(db: &DB) -> Option<u64> {
    let mut rows = db.raw_iterator_cf(family(db, keys::ENTRIES));
    rows.seek_to_first();
    rows.key().and_then(keys::entry_index)
}

fn last_entries(db: &DB, count: usize) -> Result<Vec<LogEntry>, StoreError> {
    let mut entries = Vec::new();
    let mut rows = db.raw_iterator_cf(family(db, keys::ENTRIES));
    rows.seek_to_last();
    while let Some((key, value)) = rows.item().filter(|_| entries.len() < count) {
        entries.push(record::decode(db.path(), keys::entry_index(key).unwrap_or_default(), value)?.0);
        rows.prev();
    }
    rows.status().map_err(|e| record::unreadable(db.path(), e))?;
    entries.reverse();
    Ok(entries)
}
