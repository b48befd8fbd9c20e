//! Manages the directory into which a snapshot is received. The directory survives a restart, so that an interrupted transfer can
//! resume.
//!
//! Invariants:
//! * The sender's description of the snapshot (the offer) is durable before the first file is written.
//! * The directory becomes a state directory through a single rename, after all its files have been synced.
//! * If the node restarts before the log names the new directory as the current state, the rename is undone.

use std::path::{Path, PathBuf};

use super::{DataDirectory, files, keys};
use crate::StoreError;

/// Name of the file that describes the snapshot being received. It is stored next to the snapshot's files.
const OFFER_FILE: &str = "OFFER";

fn failed(what: &str, path: &Path, error: std::io::Error) -> StoreError {
    StoreError::failed(format!("cannot {what} {}", path.display()), error)
}

impl DataDirectory {
    /// Returns the directory into which the files of an incoming snapshot are written.
    pub fn incoming_path(&self) -> PathBuf {
        self.path().join(keys::INCOMING_DIR)
    }

    /// Starts a new transfer and deletes any earlier one. `offer` describes the snapshot and is stored without being parsed.
    pub fn begin_incoming(&self, offer: &[u8]) -> Result<PathBuf, StoreError> {
        self.discard_incoming()?;
        let path = self.incoming_path();
        files::make_directory(&path)?;
        failpoint::point!("store::incoming::made");
        files::write_durably(&path, &path.join(OFFER_FILE), offer)?;
        Ok(path)
    }

    /// Returns the stored description of a partly received snapshot, or `None` if no transfer is unfinished.
    pub fn incoming_offer(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.incoming_path().join(OFFER_FILE);
        match std::fs::read(&path) {
            Ok(offer) => Ok(Some(offer)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", &path, error)),
        }
    }

    /// Syncs the received files, renames their directory to a state directory, and returns its name. The caller must then pass
    /// that name to `LogStore::install`.
    pub fn finish_incoming(&self) -> Result<String, StoreError> {
        failpoint::point!("store::incoming::sync_before", |reason: String| Err(StoreError::failed(
            "cannot sync a snapshot",
            reason
        )));
        files::sync_tree(&self.incoming_path())?;
        failpoint::point!("store::incoming::synced");
        let name = self.next_state_dir()?;
        let path = self.path().join(&name);
        std::fs::rename(self.incoming_path(), &path).map_err(|e| failed("rename", &path, e))?;
        files::sync_directory(self.path())?;
        failpoint::point!("store::incoming::named");
        Ok(name)
    }

    /// Deletes the file that describes a received snapshot, once that snapshot is in use as the state directory `name`. A failure
    /// is harmless and is ignored.
    pub fn forget_offer(&self, name: &str) {
        let _ = std::fs::remove_file(self.path().join(name).join(OFFER_FILE));
    }

    pub fn discard_incoming(&self) -> Result<(), StoreError> {
        match self.incoming_path().exists() {
            true => files::remove_directory(&self.incoming_path()),
            false => Ok(()),
        }
    }

    /// Undoes [`DataDirectory::finish_incoming`] if the node restarted before the log referred to the new state directory. The
    /// received files are kept for a later installation. Returns true if `name` was moved.
    pub(super) fn restore_incoming(&self, name: &str) -> Result<bool, StoreError> {
        let path = self.path().join(name);
        if !path.join(OFFER_FILE).exists() || self.incoming_path().exists() {
            return Ok(false);
        }
        std::fs::rename(&path, self.incoming_path()).map_err(|e| failed("rename", &path, e))?;
        files::sync_directory(self.path())?;
        Ok(true)
    }
}
