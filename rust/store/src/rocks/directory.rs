//! A node's data directory. All startup checks run when it is opened.
//!
//! If opening fails, nothing is changed or deleted. The leftovers of an interrupted snapshot installation are deleted only after
//! every store has been opened and has passed its checks.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use codec::log::LogBase;

use super::log::{self, OpenedLog};
use super::witness::WitnessFile;
use super::{RocksLog, RocksOptions, RocksState, checks, files, keys, quarantine};
use crate::{LogStore, Position, StoreError, meta_of};

type Stores = (RocksLog, Arc<RocksState>, String, OpenReport);

/// A data directory, which stays locked until this value is dropped.
pub struct DataDirectory {
    path: PathBuf,
    options: RocksOptions,
    /// The lock file. Closing it releases the lock.
    _lock: File,
}

/// Describes the recovery work that was done while opening a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// Whether the directory was empty and has been initialized.
    pub created: bool,
    /// The old and new commit index, if a power loss had left it below the applied index and it was raised.
    pub raised_commit: Option<(u64, u64)>,
    /// Names of unreferenced directories that were deleted.
    pub removed: Vec<String>,
    /// Name of a directory with a snapshot that was received but not installed before the restart. Its files are kept, so that
    /// they need not be transferred again.
    pub taken_back: Option<String>,
    /// Descriptions of the damaged files that were quarantined for the operator to inspect.
    pub repaired: Vec<String>,
    /// Set to the reason if the state was damaged and cannot be rebuilt from the log. `Opened::state` is then empty, and the node
    /// must install a snapshot before it serves requests.
    pub without_state: Option<String>,
}

/// An open data directory with its stores. Drop the stores before the directory.
pub struct Opened {
    pub log: RocksLog,
    pub state: Arc<RocksState>,
    /// Name of the state's directory.
    pub state_dir: String,
    pub directory: DataDirectory,
    pub report: OpenReport,
}

impl DataDirectory {
    pub(super) fn locked(path: PathBuf, options: RocksOptions, lock: File) -> Self {
        Self { path, options, _lock: lock }
    }

    /// Opens or creates the data directory of node `node_id`. Verifies the whole log, and checks that the log, the witness file
    /// and the state are consistent.
    ///
    /// # Errors
    /// Returns `Locked`, `Foreign`, `Damaged`, `Unusable` or `Failed`.
    pub fn open(path: &Path, node_id: &str, options: &RocksOptions) -> Result<Opened, StoreError> {
        Self::take(path, options)?.open_files(node_id, false).map_err(|(error, _)| error)
    }

    /// Opens the directory like [`DataDirectory::open`], but quarantines damaged files and continues without them.
    ///
    /// If the log is damaged, the directory starts empty with the new identity `raft_id`. If only the state is damaged, the log
    /// is kept.
    ///
    /// # Errors
    /// Fails like `open`, but returns `Damaged` only if the files needed for the repair are themselves damaged.
    pub fn open_repairing(path: &Path, node_id: &str, options: &RocksOptions, raft_id: u64) -> Result<Opened, StoreError> {
        let directory = Self::take(path, options)?;
        if directory.is_retiring()? {
            return directory.begin_anew(node_id);
        }
        let (damage, directory) = match directory.open_files(node_id, false) {
            Err((StoreError::Damaged(damage), directory)) => (damage, directory),
            result => return result.map_err(|(error, _)| error),
        };
        let what = format!("{}: {}", damage.path.display(), damage.what);
        let Some(name) = directory.is_of_state(&damage) else {
            directory.retire(node_id, raft_id, &what)?;
            return directory.begin_anew(node_id);
        };
        let kept = directory.quarantine_state(&name, &what)?;
        let kept = kept.map(|aside| format!("{what}. The state is kept in {}", directory.path.join(aside).display()));
        let note = kept.unwrap_or(what);
        // Rebuild the state from the log if the log is complete. Otherwise the node waits for a snapshot.
        let mut opened = match directory.open_files(node_id, false) {
            Err((StoreError::Damaged(damage), directory)) if directory.is_of_state(&damage).is_some() => {
                let mut opened = directory.open_files(node_id, true).map_err(|(error, _)| error)?;
                opened.report.without_state = Some(note.clone());
                opened
            }
            result => result.map_err(|(error, _)| error)?,
        };
        opened.report.repaired.push(note);
        Ok(opened)
    }

    /// Creates the directory if necessary and locks it for this process.
    fn take(path: &Path, options: &RocksOptions) -> Result<Self, StoreError> {
        options.validate()?;
        files::make_directory(path)?;
        Ok(Self { path: path.to_owned(), options: options.clone(), _lock: lock(path)? })
    }

    /// Starts over after the log was found damaged. Moves the old files to a quarantine directory, then opens the empty data
    /// directory with the node's new Raft id.
    fn begin_anew(self, node_id: &str) -> Result<Opened, StoreError> {
        let Some((note, next)) = self.move_retired()? else {
            return self.open_files(node_id, false).map_err(|(error, _)| error);
        };
        let mut opened = self.open_files(node_id, false).map_err(|(error, _)| error)?;
        if opened.log.identity().is_none() {
            opened.log.save_identity(&next)?;
        }
        std::fs::remove_file(&note).map_err(|e| StoreError::failed(format!("cannot remove {}", note.display()), e))?;
        files::sync_directory(&opened.directory.path)?;
        opened.report.repaired.push(next.damaged);
        Ok(opened)
    }

    /// Opens the stores. If `without_state` is true, an empty state is used instead of the state that the log refers to.
    fn open_files(self, node_id: &str, without_state: bool) -> Result<Opened, (StoreError, Self)> {
        match self.open_stores(node_id, without_state) {
            Ok((log, state, state_dir, report)) => Ok(Opened { log, state, state_dir, directory: self, report }),
            Err(error) => Err((error, self)),
        }
    }

    fn open_stores(&self, node_id: &str, without_state: bool) -> Result<Stores, StoreError> {
        let (path, options, directory) = (self.path.as_path(), &self.options, self);
        if path.join(keys::OBSERVER_FILE).exists() {
            return Err(StoreError::Foreign {
                path: path.to_owned(),
                what: "the directory belongs to an observer, not to a voter or learner".to_owned(),
            });
        }
        let mut report = OpenReport { created: directory.make_log(node_id)?, ..OpenReport::default() };
        let witness = WitnessFile::load(&directory.path.join(keys::WITNESS_FILE))?;
        let log_path = directory.path.join(keys::LOG_DIR);

        let found = OpenedLog::examine(&log_path, options, Some(witness.position().index))?;
        checks::owner(path, node_id, &found)?;
        checks::witness(&log_path, &witness, &found)?;
        let Some(base) = found.base.clone() else {
            return Err(StoreError::damaged(log_path, "the record of where the log starts is missing"));
        };
        let state_path = path.join(&base.state_dir);
        let (state, state_dir, applied) = match without_state {
            true => (directory.empty_state()?, keys::REBUILDING_DIR.to_owned(), 0),
            false => {
                if let Some(reason) = directory.mark_of(&base.state_dir) {
                    return Err(StoreError::damaged(state_path, reason));
                }
                let rebuildable = checks::can_be_rebuilt(&found) && !state_path.join("CURRENT").exists();
                let state = RocksState::open(&state_path, options, rebuildable)?;
                if rebuildable {
                    // RocksDB syncs the files inside its directory, but not the directory's entry in the parent directory.
                    files::sync_directory(path)?;
                }
                let meta = meta_of(&state).map_err(|e| StoreError::unread(&state_path, &e))?;
                let applied = checks::state(&log_path, &state_path, &found, meta.as_ref())?;
                (state, base.state_dir.clone(), applied)
            }
        };
        let last = found.last;
        drop(found);

        let opened = OpenedLog::open(&log_path, options, false)?;
        if opened.last != last {
            let what = format!(
                "the log ended with entry {} when it was verified, but with entry {} when it was opened",
                last.index, opened.last.index
            );
            return Err(StoreError::damaged(log_path, what));
        }
        let mut log = opened.into_log(witness);
        report.raised_commit = log.raise_commit(applied)?.map(|from| (from, applied));
        for name in files::directories(path)? {
            if keys::state_dir_number(&name).is_some() && name != base.state_dir && directory.restore_incoming(&name)? {
                report.taken_back = Some(name);
            }
        }
        if let Some(identity) = log.identity()
            && quarantine::read_identity(&path.join(keys::IDENTITY_FILE)).as_ref() != Some(identity)
        {
            quarantine::keep_identity(path, identity)?;
        }
        report.removed = directory.remove_unnamed(&[base.state_dir, state_dir.clone()])?;
        Ok((log, Arc::new(state), state_dir, report))
    }

    /// Creates an empty state as a placeholder for a damaged one.
    fn empty_state(&self) -> Result<RocksState, StoreError> {
        let path = self.path.join(keys::REBUILDING_DIR);
        if path.exists() {
            files::remove_directory(&path)?;
        }
        RocksState::open(&path, &self.options, true)
    }

    /// Creates the log in an empty directory, or completes an interrupted creation. Returns true if it did either.
    ///
    /// The witness file, which records how far the log has been synced, is created last. So a missing witness file is normal only
    /// if the log is still empty. Otherwise the directory is reported as damaged.
    fn make_log(&self, node_id: &str) -> Result<bool, StoreError> {
        let witness_path = self.path.join(keys::WITNESS_FILE);
        let log_path = self.path.join(keys::LOG_DIR);
        let (has_witness, has_log) = (witness_path.exists(), log_path.join("CURRENT").exists());
        if !has_log && (has_witness || self.has_state()?) {
            return Err(StoreError::damaged(log_path, "the log is missing, although the directory has been used before"));
        }
        if has_witness {
            return Ok(false);
        }
        let used = || StoreError::damaged(&witness_path, "the witness file is missing, although the log has been used before");
        if has_log {
            match OpenedLog::examine(&log_path, &self.options, None) {
                // The log looks damaged because an earlier process exited while RocksDB was creating it, so finish the creation
                // below. This is safe only if there is no state and no identity file. A node that has an identity may have voted,
                // and must not lose that vote.
                Err(StoreError::Damaged(_)) if !self.has_state()? && !self.path.join(keys::IDENTITY_FILE).exists() => {}
                found => {
                    let found = found?;
                    checks::owner(&self.path, node_id, &found)?;
                    if !found.is_new() || self.has_state()? {
                        return Err(used());
                    }
                }
            }
        }
        failpoint::point!("store::directory::make_log_before");
        let opened = OpenedLog::open(&log_path, &self.options, true)?;
        if !opened.is_new() {
            return Err(used());
        }
        failpoint::point!("store::directory::log_made");
        let base = LogBase { state_dir: keys::state_dir(1), ..LogBase::default() };
        log::write_first_base(&opened.files, &base)?;
        files::sync_directory(&self.path)?;
        failpoint::point!("store::directory::base_written");
        WitnessFile::create(&self.path, &witness_path, Position::default(), &opened.hard_state)?;
        failpoint::point!("store::directory::make_log_after");
        Ok(true)
    }

    fn has_state(&self) -> Result<bool, StoreError> {
        Ok(files::directories(&self.path)?.iter().any(|name| keys::state_dir_number(name).is_some()))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn options(&self) -> &RocksOptions {
        &self.options
    }

    /// Returns a new state directory name that no existing or quarantined state directory has.
    pub(super) fn next_state_dir(&self) -> Result<String, StoreError> {
        let mut names = files::directories(&self.path)?;
        for aside in self.kept_aside()? {
            names.extend(files::directories(&self.path.join(aside))?);
        }
        let number = names.iter().filter_map(|name| keys::state_dir_number(name)).max().unwrap_or(0) + 1;
        Ok(keys::state_dir(number))
    }

    /// Creates an empty state directory and returns its name and path.
    pub fn new_state_dir(&self) -> Result<(String, PathBuf), StoreError> {
        let name = self.next_state_dir()?;
        let path = self.path.join(&name);
        files::make_directory(&path)?;
        Ok((name, path))
    }

    /// Syncs the files of a state directory. Call this before `LogStore::install`.
    pub fn sync_state_dir(&self, name: &str) -> Result<(), StoreError> {
        files::sync_tree(&self.path.join(name))
    }

    /// Opens a state directory or checkpoint read-only, without modifying any of its files.
    pub fn read_state(&self, path: &Path) -> Result<RocksState, StoreError> {
        RocksState::open_read_only(path, &self.options)
    }

    /// Opens the state directory `name` for reading and writing. It holds either a received snapshot or the node's current state.
    pub fn open_state(&self, name: &str) -> Result<RocksState, StoreError> {
        RocksState::open(&self.path.join(name), &self.options, false)
    }

    /// Returns the path for a checkpoint of the state at `index`, to be passed to `StateStore::checkpoint`.
    pub fn snapshot_path(&self, index: u64) -> PathBuf {
        self.path.join(keys::SNAPSHOTS_DIR).join(index.to_string())
    }

    /// Deletes the state directories that are not in `keep` and returns their names. Directories marked as damaged are
    /// quarantined instead. None of the affected directories may be open.
    pub fn remove_unnamed(&self, keep: &[String]) -> Result<Vec<String>, StoreError> {
        let mut removed = Vec::new();
        for name in files::directories(&self.path)? {
            let ours = keys::state_dir_number(&name).is_some() || name == keys::REBUILDING_DIR;
            if ours && !keep.contains(&name) && self.discard_state_dir(&name)? {
                removed.push(name);
            }
        }
        Ok(removed)
    }

    /// Deletes one state directory, or quarantines it if it is marked as damaged. Returns true if it was deleted.
    pub fn discard_state_dir(&self, name: &str) -> Result<bool, StoreError> {
        let Some(reason) = self.mark_of(name) else { return self.remove_state_dir(name).map(|()| true) };
        let aside = self.quarantine_state(name, &reason)?.unwrap_or_default();
        ::log::warn!(
            "the damaged state {name} is kept in {}. Delete it when you no longer need it for diagnosis",
            self.path.join(aside).display()
        );
        Ok(false)
    }

    /// Deletes a state directory. It must be unreferenced and closed.
    pub fn remove_state_dir(&self, name: &str) -> Result<(), StoreError> {
        failpoint::point!("store::directory::remove_before");
        files::remove_directory(&self.path.join(name))
    }

    /// Returns the directory that holds the checkpoints being streamed as backups.
    pub fn backups_path(&self) -> PathBuf {
        self.path.join(keys::BACKUPS_DIR)
    }

    /// Deletes the backup checkpoints that an earlier process left behind.
    pub fn remove_backups(&self) -> Result<(), StoreError> {
        remove_if_there(&self.backups_path())
    }

    /// Returns the directory that holds a restored backup until the new cluster is formed.
    pub fn seed_path(&self) -> PathBuf {
        self.path.join(keys::SEED_DIR)
    }

    pub fn remove_seed(&self) -> Result<(), StoreError> {
        remove_if_there(&self.seed_path())
    }

    /// Deletes the checkpoint at `index`.
    pub fn remove_snapshot(&self, index: u64) -> Result<(), StoreError> {
        files::remove_directory(&self.snapshot_path(index))
    }

    /// Deletes all checkpoints whose index is not in `keep`, including incomplete ones.
    pub fn remove_snapshots(&self, keep: &[u64]) -> Result<(), StoreError> {
        let snapshots = self.path.join(keys::SNAPSHOTS_DIR);
        for name in files::directories(&snapshots)? {
            if !name.parse().is_ok_and(|index| keep.contains(&index)) {
                files::remove_directory(&snapshots.join(name))?;
            }
        }
        Ok(())
    }
}

fn remove_if_there(path: &Path) -> Result<(), StoreError> {
    if path.exists() { files::remove_directory(path) } else { Ok(()) }
}

/// Locks the directory for this process. The operating system releases the lock when the process exits, even after a crash.
pub(super) fn lock(path: &Path) -> Result<File, StoreError> {
    let lock_path = path.join(keys::LOCK_FILE);
    let failed = |error: std::io::Error| StoreError::failed(format!("cannot lock {}", lock_path.display()), error);
    let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&lock_path).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(std::fs::TryLockError::WouldBlock) => {
            let mut text = String::new();
            let pid = file.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
            return Err(StoreError::Locked { path: path.to_owned(), pid });
        }
        Err(std::fs::TryLockError::Error(error)) => return Err(failed(error)),
    }
    file.set_len(0).map_err(failed)?;
    file.seek(SeekFrom::Start(0)).map_err(failed)?;
    writeln!(file, "{}", std::process::id()).map_err(failed)?;
    Ok(file)
}
