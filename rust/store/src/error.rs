//! Errors returned by the log store and the state store.

use std::path::{Path, PathBuf};

use codec::row::ReadError;
use thiserror::Error;

/// Describes corrupted data on disk. The affected files are left unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The damaged file or directory.
    pub path: PathBuf,
    /// A description of the problem, including the log positions involved.
    pub what: String,
}

/// An error from a store. [`StoreError::Compacted`] and [`StoreError::Unavailable`] occur in normal operation. After any other
/// error the node cannot continue.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StoreError {
    /// Data on disk is corrupted. The node must neither vote nor campaign with this data directory.
    #[error(
        "{}: {}. This node's data is damaged and cannot be used safely. Nothing was deleted. Move the data \
         directory aside, start the node with an empty one, and run `taskquorum cluster replace` to add it back to the \
         cluster",
        .0.path.display(), .0.what
    )]
    Damaged(Damage),
    #[error("{} is in use by {}. Stop that process first, or give this node its own data directory",
        .path.display(), holder(.pid))]
    Locked { path: PathBuf, pid: Option<u32> },
    /// The data directory belongs to another node or cluster.
    #[error("{}: {what}. Nothing was changed. Start this node with its own data directory", .path.display())]
    Foreign { path: PathBuf, what: String },
    /// The data was written by a newer release, or an option is out of range.
    #[error("{0}")]
    Unusable(String),
    /// The requested entries have been removed from the log.
    #[error(
        "cannot read log entries from index {low}: they were compacted, and the log now starts after index {base}. \
         Read from a later index, or use a snapshot"
    )]
    Compacted { low: u64, base: u64 },
    /// The requested entries are not in the log yet.
    #[error(
        "cannot read log entries below index {high}: the log ends at index {last}. Retry when more entries have been written"
    )]
    Unavailable { high: u64, last: u64 },
    /// The write would violate an invariant of the log. Nothing was written.
    #[error("refused to write to the log: {0}. This is a bug; restart the node and report it")]
    Rejected(String),
    /// A disk or database operation failed. The store is poisoned, which means that it rejects all later calls.
    #[error("{what}: {cause}. Check the disk, its free space and the permissions of the data directory")]
    Failed { what: String, cause: String },
    /// A write found corrupted files. The store is poisoned, which means that it rejects all later calls.
    #[error("{what}: {cause}. The database files are damaged. Replace this node if it does not recover after a restart")]
    Corrupt { what: String, cause: String },
    /// An earlier write failed with the contained error, so the contents of the disk are unknown.
    #[error("this node must be restarted, because an earlier write failed: {0}")]
    Poisoned(Box<Self>),
}

fn holder(pid: &Option<u32>) -> String {
    match pid {
        Some(pid) => format!("process {pid}"),
        None => "another process".to_owned(),
    }
}

impl StoreError {
    pub(crate) fn failed(what: impl Into<String>, cause: impl ToString) -> Self {
        Self::Failed { what: what.into(), cause: cause.to_string() }
    }

    pub(crate) fn damaged(path: impl Into<PathBuf>, what: impl Into<String>) -> Self {
        Self::Damaged(Damage { path: path.into(), what: what.into() })
    }

    /// Returns the error that all later calls get after this failure.
    pub(crate) fn poisons(&self) -> Self {
        Self::Poisoned(Box::new(self.clone()))
    }

    /// Converts a failure to read rows from the state in `path` into a store error.
    pub fn unread(path: &Path, error: &ReadError) -> Self {
        match error {
            ReadError::Damaged(what) => Self::damaged(path, format!("the state store cannot be read: {what}")),
            ReadError::Unanswered(cause) => Self::failed(format!("cannot read {}", path.display()), cause),
        }
    }

    /// Returns whether the error means that data on disk is corrupted. A full or failing disk does not count, nor does a lack of
    /// file descriptors or memory, because the files are intact in those cases.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged(_) | Self::Corrupt { .. } => true,
            Self::Poisoned(failure) => failure.is_damage(),
            _ => false,
        }
    }

    /// Returns whether the node must stop. This is true for every error except a read outside the range of the log.
    pub fn stops_node(&self) -> bool {
        !matches!(self, Self::Compacted { .. } | Self::Unavailable { .. })
    }
}
