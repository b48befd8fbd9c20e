//! A wrapper around the `RawNode` of raft-rs with plain inputs and outputs. It uses no threads, disks or sockets.
//!
//! The caller feeds in inputs (such as [`Consensus::tick`], [`Consensus::step`] and [`Consensus::propose`]). It then calls
//! [`Consensus::ready`] until that returns `None`. Each call returns a [`Round`], which lists the entries to save, the messages
//! to send and the entries to apply.
//!
//! Invariants:
//! * A follower sends the messages of a `Round` only after its entries and hard state are durable ([`Consensus::persisted`]). A
//!   leader may send appends earlier (Raft thesis §10.2.1), but its own log counts toward the quorum only once it is durable.
//! * Every ReadIndex request has a unique context value, because raft-rs 0.7 returns stale reads if a value is reused.
//!   `ReadOnlyOption::Safe` is the only read mode.
//! * Every entry that has not been applied yet is held in memory.
//!
//! This crate works around the following problems in raft-rs 0.7.0. Check them again when upgrading raft-rs:
//! * `batch_append` adds entries to an append message for a different log position, so a follower acknowledges entries that it
//!   never had. The option is disabled, and `coalesce` merges appends instead (`tests/append_shape.rs`).
//! * Election timeouts come from the thread's random generator. The `timeout` module derives them from a seed instead.
//! * A member that is waiting for a snapshot panics if it campaigns. We do not tick such a member, and it ignores leadership
//!   transfers (`tests/snapshot_wait.rs`).
//! * A heartbeat with a commit index beyond the log causes a panic. We return [`ConsensusError::LostEntries`] instead
//!   (`tests/lost_entries.rs`).
//! * A change of only the commit index is not reported for saving. We save it with the next write (`tests/saved_commit.rs`).
//! * A leader that is no longer a voter keeps leading. The `membership` module makes it step down.
//! * A receiver drops a snapshot whose configuration does not include it. The caller creates a new snapshot in that case.
//! * After a snapshot, a member stays in the probe state until the next entry. We count it as caught up if it has the whole log
//!   (`tests/after_snapshot.rs`).

mod coalesce;
mod config;
mod convert;
mod core;
mod error;
mod membership;
mod message;
mod observe;
mod round;
mod tail;
mod timeout;

pub use config::{ConfigError, ConsensusConfig};
pub use core::{Consensus, PeerProgress, Role, Start};
pub use error::ConsensusError;
pub use membership::{MemberChange, has_member, is_joint};
pub use message::{begins_at_first_entry, is_append, snapshot_index};
pub use observe::{configuration_after, snapshot_message, snapshot_position};
pub use round::{Outgoing, Round, SnapshotMeta};
pub use tail::EntryReads;
