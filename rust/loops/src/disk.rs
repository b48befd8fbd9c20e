//! Slow disk work beside the log: flushing and copying the state, reading old entries, and looking at received snapshots.

use std::path::Path;

use codec::row::{MetaRow, StateRead};
use machine::Machine;
use node::Event;
use store::{LogReader, StoreError, meta_of};

use crate::Input;

/// What the raft loop wants done with the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskRequest {
    /// Answered by `Event::Flushed`.
    Flush,
    /// Answered by `Event::SnapshotMade` or `SnapshotFailed`.
    Checkpoint,
    /// Deletes a state directory that nothing names; nothing answers.
    Remove { state_dir: String },
}

/// The state in use, and the directories beside it.
pub trait DiskHost {
    /// A copy of the state that has no name yet.
    type Copy: StateRead;

    /// # Errors
    /// Of the store.
    fn flush(&mut self) -> Result<u64, StoreError>;

    /// Deletes the checkpoints that nobody needs, and what an earlier attempt has left.
    ///
    /// # Errors
    /// Of the store.
    fn prune(&mut self) -> Result<(), StoreError>;

    /// Copies the state, synced.
    ///
    /// # Errors
    /// Of the store.
    fn copy(&mut self) -> Result<Self::Copy, StoreError>;

    /// Makes the copy the checkpoint at `index`, unless there is one.
    ///
    /// # Errors
    /// Of the store.
    fn name(&mut self, copy: Self::Copy, index: u64) -> Result<(), StoreError>;

    fn remove(&mut self, state_dir: &str);
}

/// Does what was asked for; returns the answer for the raft loop, if there is one.
pub fn work_on_disk(request: DiskRequest, host: &mut impl DiskHost) -> Option<Input> {
    let damaged = |error: StoreError| Input::Event(Event::StateDamaged { reason: error.to_string() });
    Some(match request {
        DiskRequest::Flush => match host.flush() {
            Ok(applied_index) => Input::Event(Event::Flushed { applied_index }),
            Err(error) if error.is_damage() => damaged(error),
            Err(error) => Input::Halt(format!("the state cannot be flushed: {error}")),
        },
        DiskRequest::Checkpoint => match checkpoint(host) {
            Ok(event) => Input::Event(event),
            Err(error) if error.is_damage() => damaged(error),
            Err(StoreError::Poisoned(failure)) => Input::Halt(failure.to_string()),
            Err(error) => Input::Event(Event::SnapshotFailed { reason: error.to_string() }),
        },
        DiskRequest::Remove { state_dir } => {
            host.remove(&state_dir);
            return None;
        }
    })
}

/// Copies the state under a name of its own, reads from inside what it is, and only then gives it the name under which it is
/// sent.
fn checkpoint(host: &mut impl DiskHost) -> Result<Event, StoreError> {
    host.prune()?;
    let copy = host.copy()?;
    let meta = meta_of(&copy).map_err(|error| StoreError::unread(Path::new("the checkpoint"), &error))?;
    let missing = || StoreError::Failed { what: "the checkpoint".to_owned(), cause: "it holds no meta row".to_owned() };
    let meta = meta.ok_or_else(missing)?;
    host.name(copy, meta.applied_index)?;
    let configuration = meta.configuration.unwrap_or_default();
    Ok(Event::SnapshotMade { index: meta.applied_index, term: meta.applied_term, configuration })
}

/// Entries asked for by `Effect::FetchEntries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub fetch: u64,
    pub low: u64,
    pub high: u64,
    pub bytes_max: u64,
}

/// Reads entries for followers that are behind.
pub fn read_entries(reader: &dyn LogReader, Fetch { fetch, low, high, bytes_max }: Fetch) -> Input {
    match reader.entries(low, high, bytes_max) {
        Ok(entries) => Input::Event(Event::EntriesFetched { fetch, entries }),
        // The log was cut meanwhile: without entries the follower is sent a snapshot.
        Err(error) if !error.stops_node() => Input::Event(Event::EntriesFetched { fetch, entries: Vec::new() }),
        Err(error) => Input::Halt(error.to_string()),
    }
}

/// Reads every row of a received snapshot: one that does not add up to its own hash is not taken.
///
/// # Errors
/// What is wrong with it.
pub fn verify_snapshot(rows: &dyn StateRead, index: u64) -> Result<MetaRow, String> {
    let meta = meta_of(rows).map_err(|e| e.to_string())?.ok_or("the snapshot holds no meta row")?;
    if meta.applied_index != index {
        return Err(format!("the snapshot holds the state at {}, not at {index}", meta.applied_index));
    }
    if meta.hash != Machine::hash_of_rows(rows).map_err(|e| e.to_string())? {
        return Err("the snapshot's rows do not add up to its state hash".to_owned());
    }
    Ok(meta)
}
