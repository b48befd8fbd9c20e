//! Slow disk work other than writing the log: flushing and copying the state, reading old entries, and verifying received
//! snapshots.

use std::path::Path;

use codec::row::{MetaRow, StateRead};
use machine::Machine;
use node::Event;
use store::{LogReader, StoreError, meta_of};

use crate::Input;

/// A request from the Raft loop for disk work on the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskRequest {
    /// Flushes the state. The response is `Event::Flushed`.
    Flush,
    /// Creates a checkpoint of the state. The response is `Event::SnapshotMade` or `Event::SnapshotFailed`.
    Checkpoint,
    /// Deletes a state directory that is no longer referenced. There is no response.
    Remove { state_dir: String },
}

/// Gives the disk loop access to the current state and to the checkpoint directories.
pub trait DiskHost {
    /// A temporary copy of the state that has not been renamed to a checkpoint yet.
    type Copy: StateRead;

    /// Flushes the state and returns the applied index that is now durable.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn flush(&mut self) -> Result<u64, StoreError>;

    /// Deletes unused checkpoints and the leftovers of an earlier attempt to create one.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn prune(&mut self) -> Result<(), StoreError>;

    /// Copies the state and syncs the copy to disk.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn copy(&mut self) -> Result<Self::Copy, StoreError>;

    /// Turns the copy into the checkpoint for `index`, unless that checkpoint already exists.
    ///
    /// # Errors
    /// Returns any error from the store.
    fn name(&mut self, copy: Self::Copy, index: u64) -> Result<(), StoreError>;

    fn remove(&mut self, state_dir: &str);
}

/// Carries out a request and returns the response for the Raft loop, if there is one.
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

/// Creates a checkpoint. The state is copied under a temporary name. The copy is then given its final name, which contains its
/// applied index.
fn checkpoint(host: &mut impl DiskHost) -> Result<Event, StoreError> {
    host.prune()?;
    let copy = host.copy()?;
    let meta = meta_of(&copy).map_err(|error| StoreError::unread(Path::new("the checkpoint"), &error))?;
    let missing = || StoreError::Failed {
        what: "cannot create a checkpoint".to_owned(),
        cause: "the copy of the state has no metadata row".to_owned(),
    };
    let meta = meta.ok_or_else(missing)?;
    host.name(copy, meta.applied_index)?;
    let configuration = meta.configuration.unwrap_or_default();
    Ok(Event::SnapshotMade { index: meta.applied_index, term: meta.applied_term, configuration })
}

/// A range of log entries requested by `Effect::FetchEntries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub fetch: u64,
    pub low: u64,
    pub high: u64,
    pub bytes_max: u64,
}

/// Reads log entries from disk for a lagging follower.
pub fn read_entries(reader: &dyn LogReader, Fetch { fetch, low, high, bytes_max }: Fetch) -> Input {
    match reader.entries(low, high, bytes_max) {
        Ok(entries) => Input::Event(Event::EntriesFetched { fetch, entries }),
        // The log was truncated in the meantime. An empty result makes Raft send the follower a snapshot.
        Err(error) if !error.stops_node() => Input::Event(Event::EntriesFetched { fetch, entries: Vec::new() }),
        Err(error) => Input::Halt(error.to_string()),
    }
}

/// Reads every row of a received snapshot and checks that the rows match the state hash stored in it.
///
/// # Errors
/// Returns a description of the problem if the snapshot must be rejected.
pub fn verify_snapshot(rows: &dyn StateRead, index: u64) -> Result<MetaRow, String> {
    let meta = meta_of(rows).map_err(|e| e.to_string())?.ok_or(
        "the received snapshot is damaged: its metadata row is missing. If this repeats, check the disks of both nodes.",
    )?;
    if meta.applied_index != index {
        return Err(format!(
            "the received snapshot is at log index {}, but index {index} was expected. If this repeats, report a bug.",
            meta.applied_index
        ));
    }
    if meta.hash != Machine::hash_of_rows(rows).map_err(|e| e.to_string())? {
        return Err(
            "the received snapshot is damaged: its rows do not match its state hash. If this repeats, check the disks of \
             both nodes."
                .to_owned(),
        );
    }
    Ok(meta)
}
