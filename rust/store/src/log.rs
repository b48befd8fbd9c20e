//! The traits through which a node reads and writes its Raft log.

use codec::log::{HardState, Identity, LogBase, LogEntry, chain_hash};

use crate::StoreError;

/// A position in the log: an entry's index and term, and a running hash (`chain`) of all entries up to and including that entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    pub chain: u64,
}

impl Position {
    pub fn of_base(base: &LogBase) -> Self {
        Self { index: base.index, term: base.term, chain: base.chain }
    }

    /// Returns the position that results from appending `entry` at this position.
    pub fn after(self, entry: &LogEntry) -> Self {
        Self { index: entry.index, term: entry.term, chain: chain_hash(self.chain, entry) }
    }
}

/// Describes whether RocksDB is delaying log writes until its flushes and compactions catch up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteStall {
    /// Whether writes are blocked completely.
    pub stopped: bool,
    /// The rate to which writes are throttled, in bytes per second, or 0 if they are not throttled.
    pub bytes_per_s: u64,
}

/// Reads the log from any thread, concurrently with the single writer.
pub trait LogReader: Send + Sync {
    /// Returns the entries in `[low, high)` that fit in `bytes_max` bytes of payload, and always at least one. Verifies each
    /// record's checksum and the running hash that links it to the previous entry.
    ///
    /// # Errors
    /// Returns `Compacted`, `Unavailable`, `Damaged` or `Failed`.
    fn entries(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<LogEntry>, StoreError>;

    /// Returns the current write stall. The default is for in-memory logs, which never stall.
    fn write_stall(&self) -> WriteStall {
        WriteStall::default()
    }
}

/// The Raft log of one node. It has a single writer, and other threads read through [`LogStore::reader`].
pub trait LogStore: Send {
    fn identity(&self) -> Option<&Identity>;

    /// Saves the node's identity and syncs it to disk.
    fn save_identity(&mut self, identity: &Identity) -> Result<(), StoreError>;

    /// Returns the log's base, which is the position just before the first entry.
    fn base(&self) -> &LogBase;

    fn hard_state(&self) -> &HardState;

    /// Returns the position of the last entry, or of the base if the log is empty.
    fn last(&self) -> Position;

    fn last_index(&self) -> u64 {
        self.last().index
    }

    fn last_term(&self) -> u64 {
        self.last().term
    }

    /// See [`LogReader::entries`].
    fn entries(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<LogEntry>, StoreError>;

    /// Returns the term of the entry or base at `index`, or `None` if the index is outside the log.
    fn term(&self, index: u64) -> Result<Option<u64>, StoreError>;

    fn reader(&self) -> std::sync::Arc<dyn LogReader>;

    /// Saves the entries and the hard state in one atomic, synced write. The entries replace all existing entries from the first
    /// one's index onward. Does nothing if there are no entries and no hard state.
    ///
    /// # Errors
    /// Returns `Rejected` and writes nothing if the entries would leave a gap or replace a committed or compacted entry, or if
    /// the hard state would move backward. Any other error poisons the store.
    fn append(&mut self, entries: &[LogEntry], hard_state: Option<&HardState>) -> Result<(), StoreError>;

    /// Removes the entries up to and including `base_index`. The removal is not synced, so a crash may undo it. Does nothing if
    /// the index is at or below the current base.
    ///
    /// # Errors
    /// Returns `Unavailable` if the index is beyond the last entry. A failed write poisons the store.
    fn truncate_prefix(&mut self, base_index: u64) -> Result<(), StoreError>;

    /// Resets the log so that it starts after a snapshot, in one synced write. The write deletes all entries and saves `base`,
    /// which holds the snapshot's position and the name of its state directory. It also saves the hard state, with the snapshot's
    /// index as the commit index.
    ///
    /// # Errors
    /// Returns `Rejected` if the snapshot is older than the commit index or the hard state would move backward.
    fn install(&mut self, base: LogBase, hard_state: &HardState) -> Result<(), StoreError>;

    /// Updates the witness file (the separate record of how far the log has been synced) if it is at least 100 ms behind. The
    /// writer calls this after acknowledging an append, so that no request waits for the extra sync.
    fn tick_witness(&mut self) -> Result<(), StoreError>;

    /// Immediately updates the witness file, which records how far the log has been synced. This is called at shutdown, and when
    /// the writer has been idle for 100 ms while [`LogStore::witness_behind`] is true.
    fn sync_witness(&mut self) -> Result<(), StoreError>;

    /// Returns whether the witness file, which records how far the log has been synced, is missing the latest appends.
    fn witness_behind(&self) -> bool;
}

/// Validates an append for both store implementations. `before` is the position just before the first new entry.
pub(crate) fn check_append(
    base: &LogBase,
    last_index: u64,
    before: Option<Position>,
    saved: &HardState,
    entries: &[LogEntry],
    hard_state: Option<&HardState>,
) -> Result<(), StoreError> {
    if let Some(first) = entries.first() {
        if first.index <= base.index || first.index > last_index + 1 {
            let (low, high) = (base.index + 1, last_index + 1);
            return rejected(format!("an append must start at an index from {low} to {high}, got {}", first.index));
        }
        if first.index <= saved.commit && first.index <= last_index {
            return rejected(format!(
                "an append at index {} would replace entries that are committed up to index {}",
                first.index, saved.commit
            ));
        }
        if before.is_none_or(|before| before.term > first.term) {
            return rejected(format!("entry {} cannot follow {before:?}", place(first)));
        }
        for pair in entries.windows(2) {
            if pair[1].index != pair[0].index + 1 || pair[1].term < pair[0].term {
                return rejected(format!("entry {} cannot follow entry {}", place(&pair[1]), place(&pair[0])));
            }
        }
    }
    let Some(new) = hard_state else { return Ok(()) };
    check_hard_state(saved, new)?;
    let last = entries.last().map_or(last_index, |e| e.index);
    if new.commit > last {
        return rejected(format!("commit index {} is beyond the last entry {last}", new.commit));
    }
    Ok(())
}

/// Validates a snapshot installation for both store implementations, and returns the hard state to save. Its commit index is the
/// snapshot's index, because the log has no later entries yet.
pub(crate) fn check_install(saved: &HardState, base: &LogBase, new: &HardState) -> Result<HardState, StoreError> {
    let new = HardState { commit: base.index, ..new.clone() };
    check_hard_state(saved, &new)?;
    match base.state_dir.is_empty() {
        true => Err(StoreError::Rejected("the snapshot to install does not name its state directory".to_owned())),
        false => Ok(new),
    }
}

fn check_hard_state(saved: &HardState, new: &HardState) -> Result<(), StoreError> {
    let vote_changed = new.term == saved.term && saved.vote != 0 && new.vote != saved.vote;
    if new.term < saved.term || new.commit < saved.commit || vote_changed {
        return rejected(format!("the hard state cannot change from {saved:?} to {new:?}"));
    }
    Ok(())
}

fn place(entry: &LogEntry) -> String {
    format!("(index {}, term {})", entry.index, entry.term)
}

fn rejected(what: String) -> Result<(), StoreError> {
    Err(StoreError::Rejected(what))
}
