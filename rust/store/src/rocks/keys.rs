//! File names in the data directory and keys in the log database. All of them are part of the on-disk format.

/// Directory of the log database.
pub const LOG_DIR: &str = "log";
/// State directories are named `state-<n>`. The log stores the name of the current one.
pub const STATE_PREFIX: &str = "state-";
/// Directory of checkpoints, with one subdirectory for each.
pub const SNAPSHOTS_DIR: &str = "snapshots";
/// Directory of the snapshot that is being received.
pub const INCOMING_DIR: &str = "incoming";
/// Directory of the checkpoints that are being streamed as backups. They are not reused after a restart.
pub const BACKUPS_DIR: &str = "backups";
/// Directory in which the server stores blob files. It is unaffected when the state directory is replaced.
pub const BLOBS_DIR: &str = "blobs";
/// Directory of a restored backup that will become the initial state of a new cluster.
pub const SEED_DIR: &str = "seed";
/// The lock file. The process that uses the data directory locks it and writes its process id into it.
pub const LOCK_FILE: &str = "LOCK";
pub const WITNESS_FILE: &str = "witness";
/// File that holds an observer's identity and the name of its state directory. An observer needs this file because it has no log
/// database in which to store them.
pub const OBSERVER_FILE: &str = "observer";
/// File with a copy of the node's identity, which is used if the log becomes unreadable.
pub const IDENTITY_FILE: &str = "identity";
/// Directory of the placeholder that replaces a damaged state until a snapshot is installed. It is safe to delete.
pub const REBUILDING_DIR: &str = "rebuilding";

/// Column family of the log database that maps entry keys to log records.
pub const ENTRIES: &str = "entries";
/// Column family of the log database that holds three records: the node's identity, the Raft hard state and the log's start
/// position.
pub const META: &str = "meta";
pub const IDENTITY: &[u8] = b"identity";
pub const HARD_STATE: &[u8] = b"hard_state";
pub const BASE: &[u8] = b"base";

/// Returns the key of a log entry. Keys are big-endian, so they sort in log order.
pub fn entry(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Returns the log index that an entry key encodes.
pub fn entry_index(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the name of the state directory with the given number.
pub fn state_dir(number: u64) -> String {
    format!("{STATE_PREFIX}{number}")
}

/// Returns the number in a state directory's name, or `None` if `name` is not such a name.
pub fn state_dir_number(name: &str) -> Option<u64> {
    let number = name.strip_prefix(STATE_PREFIX)?.parse().ok()?;
    (state_dir(number) == name).then_some(number)
}
