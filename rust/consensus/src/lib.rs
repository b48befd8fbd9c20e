//! Raft behind plain inputs and outputs: `raft`'s `RawNode` without threads, disks or sockets.
//!
//! What always holds:
//! * a follower's messages leave only after the entries **and** the hard state of their round are
//!   durable ([`Consensus::persisted`]); a leader's appends may leave earlier (Raft thesis §10.2.1),
//!   and its own log counts toward the quorum only once it is durable;
//! * every read index round has a context of its own, never used twice (raft-rs 0.7 returns stale
//!   reads for a reused one), and `ReadOnlyOption::Safe` is the only mode;
//! * the log tail in memory covers every index that is not yet applied.
//!
//! The caller's loop: feed inputs ([`Consensus::tick`], [`Consensus::step`], [`Consensus::propose`] …),
//! then call [`Consensus::ready`] until it returns `None` and carry out each [`Round`].
//!
//! Faults of raft-rs 0.7.0 that this crate works around. Check them when the crate is upgraded:
//! * `batch_append` joins entries to an append that names another index, so a follower acknowledges entries that it never
//!   had. It is off; `coalesce` joins appends instead (`tests/append_shape.rs`).
//! * Election timeouts come from the thread's random generator: `timeout` draws them from a seed.
//! * A member that waits for a snapshot panics when it campaigns: it neither ticks nor takes a transfer
//!   (`tests/snapshot_wait.rs`).
//! * A heartbeat that commits beyond the log panics: it is [`ConsensusError::LostEntries`] (`tests/lost_entries.rs`).
//! * A commit index that moved alone is not reported as changed: the next write saves it (`tests/saved_commit.rs`).
//! * A leader without a vote leads on: `membership` makes it step down.
//! * A snapshot that does not name its receiver is dropped there: the caller makes a new one.
//! * A member that a snapshot brought up to date stays in probe until the next entry: one that has the whole log counts as
//!   caught up (`tests/after_snapshot.rs`).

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
pub use message::{begins_at_first_entry, snapshot_index};
pub use observe::{configuration_after, snapshot_message, snapshot_position};
pub use round::{Outgoing, Round, SnapshotMeta};
pub use tail::EntryReads;
