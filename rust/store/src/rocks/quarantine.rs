//! Quarantines damaged files so that the node can continue without them (invariants.md: damaged-log-never-votes).
//!
//! Invariants:
//! * Damaged files are never deleted. They are moved to `damaged-<unix seconds>/`, together with a `REASON` file.
//! * If the log is damaged, the node may have lost votes or acknowledged entries, so it never uses its Raft id again. It gets a
//!   new identity that lists the old id as retired. That identity is durable before the first file is moved. If the node crashes
//!   in between, the next start completes the move.
//! * If only the state is damaged, the node keeps its Raft id, because the log holds everything that the node has acknowledged.
//!   It votes again once it has a state.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use codec::frame::to_frame;
use codec::log::Identity;
use codec::{Frame, FrameKind};

use super::directory::DataDirectory;
use super::{files, keys, log};
use crate::{Damage, StoreError};

/// Name prefix of the directories that hold quarantined files.
const ASIDE_PREFIX: &str = "damaged-";
/// Suffix of the file `damaged-<t>.retiring`, which holds the new identity while the damaged files are being moved.
const RETIRING_SUFFIX: &str = ".retiring";
/// Name of the file that explains why the files next to it were quarantined.
const REASON_FILE: &str = "REASON";
const MARK_FILE: &str = "DAMAGED";
/// Maximum number of former Raft ids that a node remembers. A node gets a new Raft id each time its log is found damaged.
const RETIRED_MAX: usize = 16;

impl DataDirectory {
    /// Durably marks a state directory as unusable. It is quarantined at the next start, or when another state replaces it.
    ///
    /// # Errors
    /// Fails if the marker cannot be written.
    pub fn mark_state(&self, name: &str, reason: &str) -> Result<(), StoreError> {
        let path = self.path().join(name);
        files::write_durably(&path, &path.join(MARK_FILE), reason.as_bytes())
    }

    /// Returns the reason why a state directory was marked as unusable, or `None` if it is not marked.
    pub(super) fn mark_of(&self, name: &str) -> Option<String> {
        let path = self.path().join(name).join(MARK_FILE);
        path.exists().then(|| std::fs::read(path).map(|b| String::from_utf8_lossy(&b).into_owned()).unwrap_or_default())
    }

    /// Returns the names of the quarantine directories, oldest first.
    pub fn kept_aside(&self) -> Result<Vec<String>, StoreError> {
        Ok(files::directories(self.path())?.into_iter().filter(|name| name.starts_with(ASIDE_PREFIX)).collect())
    }

    /// Returns the name of the state directory that contains the damage, or `None` if the damage is elsewhere.
    pub(super) fn is_of_state(&self, damage: &Damage) -> Option<String> {
        let name = damage.path.strip_prefix(self.path()).ok()?.iter().next()?.to_str()?;
        keys::state_dir_number(name).map(|_| name.to_owned())
    }

    /// Moves a state directory into a new quarantine directory and returns the latter's name. Returns `None` if the state
    /// directory does not exist.
    pub(super) fn quarantine_state(&self, name: &str, reason: &str) -> Result<Option<String>, StoreError> {
        let from = self.path().join(name);
        if !from.exists() {
            return Ok(None);
        }
        let aside = self.new_quarantine()?;
        let to = self.path().join(&aside);
        files::make_directory(&to)?;
        files::write_durably(&to, &to.join(REASON_FILE), reason.as_bytes())?;
        files::rename(&from, &to.join(name))?;
        files::sync_directory(&to)?;
        files::sync_directory(self.path())?;
        Ok(Some(aside))
    }

    /// Durably records that this node must never use its current Raft id again. [`DataDirectory::open_repairing`] later moves the
    /// old files to a quarantine directory and starts with the new id `raft_id`.
    ///
    /// # Errors
    /// Fails if the record cannot be written.
    pub fn retire(&self, node_id: &str, raft_id: u64, reason: &str) -> Result<(), StoreError> {
        let former = self.former_identity();
        let aside = self.new_quarantine()?;
        let mut retired = former.as_ref().map(|f| f.retired.clone()).unwrap_or_default();
        retired.push(former.as_ref().map_or(0, |f| f.raft_id));
        let excess = retired.len().saturating_sub(RETIRED_MAX);
        retired.drain(..excess);
        let cluster = former.as_ref().map(|f| if f.cluster_id != 0 { f.cluster_id } else { f.former_cluster_id });
        let next = Identity {
            raft_id,
            node_id: node_id.to_owned(),
            retired,
            damaged: format!("{reason}. Its files are kept in {}", self.path().join(&aside).display()),
            former_cluster_id: cluster.unwrap_or_default(),
            ..Identity::default()
        };
        let path = self.path().join(format!("{aside}{RETIRING_SUFFIX}"));
        files::write_durably(self.path(), &path, &to_frame(FrameKind::Identity, &next))
    }

    /// Returns whether [`DataDirectory::retire`] was called and the files have not been quarantined yet.
    pub(super) fn is_retiring(&self) -> Result<bool, StoreError> {
        Ok(files::names(self.path())?.iter().any(|n| n.ends_with(RETIRING_SUFFIX)))
    }

    /// Quarantines the files after [`DataDirectory::retire`]. Returns the path of the `.retiring` file and the new identity. The
    /// caller must save that identity and then delete the file.
    pub(super) fn move_retired(&self) -> Result<Option<(PathBuf, Identity)>, StoreError> {
        let Some(note) = files::names(self.path())?.into_iter().find(|n| n.ends_with(RETIRING_SUFFIX)) else { return Ok(None) };
        let path = self.path().join(&note);
        let bytes = files::read(&path)?;
        let next: Identity = Frame::decode_message(FrameKind::Identity, &bytes).map_err(|e| {
            StoreError::damaged(
                &path,
                format!("cannot read the file that records the unfinished quarantine of damaged files: {e}"),
            )
        })?;
        let to = self.path().join(note.trim_end_matches(RETIRING_SUFFIX));
        if !to.join(REASON_FILE).exists() {
            files::make_directory(&to)?;
            for name in files::names(self.path())? {
                if name != keys::LOCK_FILE && !name.starts_with(ASIDE_PREFIX) && name != keys::REBUILDING_DIR {
                    files::rename(&self.path().join(&name), &to.join(&name))?;
                }
            }
            files::sync_directory(&to)?;
            files::sync_directory(self.path())?;
            // Write the `REASON` file last, because it marks the move as complete. After a restart, the newly created files are
            // then not moved by mistake.
            files::write_durably(&to, &to.join(REASON_FILE), next.damaged.as_bytes())?;
        }
        Ok(Some((path, next)))
    }

    /// Reads the identity of a possibly damaged directory, from the identity file if possible and otherwise from the log.
    fn former_identity(&self) -> Option<Identity> {
        read_identity(&self.path().join(keys::IDENTITY_FILE)).or_else(|| {
            let log = self.path().join(keys::LOG_DIR);
            log::read_identity(&log, self.options()).ok().flatten()
        })
    }

    fn new_quarantine(&self) -> Result<String, StoreError> {
        let seconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
        let taken = files::names(self.path())?;
        let free = |name: &String| !taken.iter().any(|t| t == name || t.strip_suffix(RETIRING_SUFFIX) == Some(name));
        let names =
            (0..).map(|n| if n == 0 { format!("{ASIDE_PREFIX}{seconds}") } else { format!("{ASIDE_PREFIX}{seconds}-{n}") });
        Ok(names.into_iter().find(free).unwrap_or_default())
    }
}

/// Reads the identity file. Returns `None` if it is missing or corrupted.
pub(super) fn read_identity(path: &Path) -> Option<Identity> {
    Frame::decode_message(FrameKind::Identity, &std::fs::read(path).ok()?).ok()
}

/// Writes a copy of the identity to a separate file, in case the log becomes unreadable.
pub(super) fn keep_identity(directory: &Path, identity: &Identity) -> Result<(), StoreError> {
    files::write_durably(directory, &directory.join(keys::IDENTITY_FILE), &to_frame(FrameKind::Identity, identity))
}
