//! Reads and verifies the records of the log database. Each value is one codec frame, whose checksum is verified on every read.

use std::path::Path;

use codec::log::{LogEntry, LogRecord};
use codec::{DecodeError, Frame, FrameKind, Message};
use rocksdb::{ColumnFamily, DB, ReadOptions};

use super::keys;
use crate::{Position, StoreError};

/// Returns the handle of a column family that the database was opened with.
pub(super) fn family<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("the database should have been opened with all column families")
}

/// Converts a decoding error into `Unusable` if a newer release wrote the frame, and into `Damaged` otherwise.
pub(super) fn undecodable(path: &Path, what: String, error: DecodeError) -> StoreError {
    match error {
        DecodeError::UnknownVersion { .. } => StoreError::Unusable(format!("{}: {what}: {error}", path.display())),
        error => StoreError::damaged(path, format!("{what} cannot be read: {error}")),
    }
}

/// Returns whether a RocksDB error means that files are corrupted or missing. Disk failures and a lack of file descriptors or
/// memory do not count, because they say nothing about the files.
pub(super) fn is_damage(error: &rocksdb::Error) -> bool {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => true,
        // Treat a missing database file as damage. The Rust bindings have no error code for this case, so check the message.
        rocksdb::ErrorKind::IOError => error.as_ref().contains("No such file or directory"),
        _ => false,
    }
}

/// Converts a RocksDB read error into the matching store error.
pub(super) fn unreadable(path: &Path, error: rocksdb::Error) -> StoreError {
    let text = error.to_string();
    match error.kind() {
        _ if is_damage(&error) => StoreError::damaged(path, text),
        // The "not opened" error means that the database has column families that this release does not know, so a newer release
        // wrote it. Any other `InvalidArgument` error means that column families are missing, which is damage.
        rocksdb::ErrorKind::InvalidArgument if text.contains("not opened") => {
            StoreError::Unusable(format!("{text}. A newer release wrote this data directory, so upgrade this node"))
        }
        rocksdb::ErrorKind::InvalidArgument => StoreError::damaged(path, text),
        _ => StoreError::failed(format!("cannot read {}", path.display()), error),
    }
}

/// Converts a RocksDB write error into the matching store error.
pub(super) fn unwritten(what: String, error: &rocksdb::Error) -> StoreError {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => StoreError::Corrupt { what, cause: error.to_string() },
        _ => StoreError::failed(what, error),
    }
}

/// Reads one metadata record of the log: the node's identity, the Raft hard state or the log's start position.
pub(super) fn read_meta<M: Message + Default>(db: &DB, key: &[u8], kind: FrameKind) -> Result<Option<M>, StoreError> {
    let value = db.get_pinned_cf(family(db, keys::META), key).map_err(|e| unreadable(db.path(), e))?;
    let Some(value) = value else { return Ok(None) };
    let what = || format!("the {kind:?} record");
    Frame::decode_message(kind, &value).map(Some).map_err(|e| undecodable(db.path(), what(), e))
}

/// Decodes the record stored under `index` and checks that it holds the entry with that index.
pub(super) fn decode(path: &Path, index: u64, value: &[u8]) -> Result<(LogEntry, u64), StoreError> {
    let what = || format!("the record of entry {index}");
    let record = LogRecord::decode_frame(value).map_err(|e| undecodable(path, what(), e))?;
    if record.index != index {
        return Err(StoreError::damaged(path, format!("the record of entry {index} holds entry {} instead", record.index)));
    }
    let chain = record.chain;
    record.into_entry().map(|entry| (entry, chain)).map_err(|e| undecodable(path, what(), e))
}

/// Visits the entries after the position `before` in order, until `visit` returns false or the log ends. Verifies each entry's
/// checksum, index, term and hash chain first.
pub(super) fn walk(
    db: &DB,
    mut options: ReadOptions,
    before: Position,
    mut visit: impl FnMut(LogEntry, Position) -> bool,
) -> Result<(), StoreError> {
    options.set_verify_checksums(true);
    let mut position = before;
    let mut rows = db.raw_iterator_cf_opt(family(db, keys::ENTRIES), options);
    rows.seek(keys::entry(before.index + 1));
    while let Some((key, value)) = rows.item() {
        let index = position.index + 1;
        match keys::entry_index(key) {
            Some(found) if found == index => {}
            Some(found) => {
                return Err(StoreError::damaged(db.path(), format!("log entries {index} to {} are missing", found - 1)));
            }
            None => {
                return Err(StoreError::damaged(
                    db.path(),
                    format!("the log has an invalid key of {} bytes after entry {}", key.len(), index - 1),
                ));
            }
        }
        let (entry, stored_chain) = decode(db.path(), index, value)?;
        let next = position.after(&entry);
        if stored_chain != next.chain {
            let what =
                format!("the hash chain breaks at entry {index}: stored {stored_chain:016x}, computed {:016x}", next.chain);
            return Err(StoreError::damaged(db.path(), what));
        }
        if entry.term < position.term {
            let what = format!(
                "log entry {index} has term {}, but the entry before it has the higher term {}",
                entry.term, position.term
            );
            return Err(StoreError::damaged(db.path(), what));
        }
        position = next;
        if !visit(entry, next) {
            return Ok(());
        }
        rows.next();
    }
    rows.status().map_err(|e| unreadable(db.path(), e))
}
