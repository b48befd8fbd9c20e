//! [`Round`], the ordered work that Raft asks the caller to do, and the message and snapshot types that it contains.

use bytes::Bytes;
use codec::log::{ConfState, HardState, LogEntry};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    pub index: u64,
    pub term: u64,
    pub configuration: ConfState,
}

/// An encoded Raft message to send to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub to: u64,
    /// True for heartbeats, votes and their responses, which must not be queued behind appends.
    pub urgent: bool,
    /// Whether the files of a snapshot must be sent with this message.
    pub snapshot: bool,
    pub bytes: Bytes,
}

/// One round of output from Raft. The caller must handle the fields in the order in which they are declared.
#[derive(Debug, Default)]
pub struct Round {
    /// Nonzero if `entries` and `hard_state` must be saved. Write them with a single disk sync, then pass this number to
    /// [`Consensus::persisted`](crate::Consensus::persisted).
    pub persist: u64,
    pub entries: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
    /// A snapshot to install before `entries` are saved. Both writes must share one disk sync.
    pub snapshot: Option<SnapshotMeta>,
    /// Messages that can be sent immediately.
    pub messages: Vec<Outgoing>,
    /// Committed entries to apply, in order. Raft has already processed any configuration changes among them.
    pub committed: Vec<LogEntry>,
    /// The log index and resulting configuration of each committed configuration change.
    pub configurations: Vec<(u64, ConfState)>,
    /// Linearizable reads that a quorum has confirmed. Each pair holds the number passed to `read_index` and the log index that
    /// must be applied before reading.
    pub readable: Vec<(u64, u64)>,
    /// Whether the leader or this member's role has changed.
    pub role_changed: bool,
}
