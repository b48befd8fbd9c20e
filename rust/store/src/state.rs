//! The trait through which a node reads and writes its replicated state, and helpers for hashing that state.

use std::path::Path;

use codec::row::{self, Cf, Change, MetaRow, ReadError, StateRead};

use crate::StoreError;

/// Stores the rows of the state machine. Any thread may read, but only the apply thread writes.
pub trait StateStore: StateRead + Send + Sync {
    /// Writes the changes of one or more log entries atomically. They are not durable until the next flush, but a crash keeps
    /// either all of them or none.
    ///
    /// # Errors
    /// After any failure, the store rejects all later writes.
    fn write(&self, changes: &[Change]) -> Result<(), StoreError>;

    /// Makes all rows written before the call durable. Returns the applied index at the start of the flush (0 if there is none).
    /// The log can then be truncated up to that index.
    ///
    /// This blocks on the disk, but other threads can keep reading and writing.
    ///
    /// # Errors
    /// After any failure, the store rejects all later writes.
    fn flush(&self) -> Result<u64, StoreError>;

    /// Returns the applied index that is known to be durable, as of the last completed flush or the opening of the store.
    fn flushed_index(&self) -> u64;

    /// Writes a point-in-time copy of the rows to the new directory `dir` and syncs it. The meta row in the copy holds its index,
    /// term and configuration.
    fn checkpoint(&self, dir: &Path) -> Result<(), StoreError>;

    /// Returns a point-in-time view for reads that must be consistent with each other. It keeps disk space in use until it is
    /// dropped.
    fn view(&self) -> Box<dyn StateRead + Send + Sync + '_>;
}

/// Returns the metadata row, or `None` if the state has no rows yet.
pub fn meta_of(rows: &dyn StateRead) -> Result<Option<MetaRow>, ReadError> {
    let Some(value) = rows.get(Cf::Meta, b"")? else { return Ok(None) };
    row::decode(&value).map(Some).map_err(|error| ReadError::Damaged(format!("the metadata row is malformed: {error}")))
}

/// Computes the state hash, which is the sum modulo 2¹²⁸ of [`row::row_hash`] over all hashed rows. This scans the whole state,
/// so it is meant for snapshot installation, backups and verification.
pub fn state_hash(rows: &dyn StateRead) -> Result<u128, ReadError> {
    state_hash_paced(rows, &mut |_| {}).map(|hashed| hashed.sum)
}

/// The result of hashing the whole state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hashed {
    pub sum: u128,
    /// Number of rows in the hashed column families. `bytes` is their total size.
    pub rows: u64,
    pub bytes: u64,
}

/// Works like [`state_hash`], but calls `pace` with the size of each row. `pace` may sleep to throttle the scan.
pub fn state_hash_paced(rows: &dyn StateRead, pace: &mut dyn FnMut(u64)) -> Result<Hashed, ReadError> {
    let mut hashed = Hashed::default();
    for cf in Cf::ALL.into_iter().filter(|cf| cf.hashed()) {
        rows.scan(cf, b"", b"", &mut |key, value| {
            hashed.sum = hashed.sum.wrapping_add(row::row_hash(cf, key, value));
            let bytes = (key.len() + value.len()) as u64;
            (hashed.rows, hashed.bytes) = (hashed.rows + 1, hashed.bytes + bytes);
            pace(bytes);
            true
        })?;
    }
    // Also read the column families that are not hashed, so that their block checksums are verified.
    for cf in Cf::ALL.into_iter().filter(|cf| !cf.hashed()) {
        rows.scan(cf, b"", b"", &mut |key, value| {
            pace((key.len() + value.len()) as u64);
            true
        })?;
    }
    Ok(hashed)
}
