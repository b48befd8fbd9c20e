//! Messages between observers and the nodes that they follow.
//!
//! A child subscribes to its parent, stating its position in the log. The parent responds with the committed entries from there
//! on, or with the reason that it cannot. Observers' status reports travel up the same tree, in one message per child per second.

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::frame::DecodeError;
use crate::log::{EntryKind, LogEntry};

/// Subscribes to the committed entries after `index`. A newer subscription replaces an older one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TailSubscribe {
    /// An id that every batch in this subscription repeats. A process never reuses it.
    #[prost(uint64, tag = "1")]
    pub subscription: u64,
    /// The last index that the child has applied, or 0 if it has no state and needs a snapshot. `term` and the 16-byte state
    /// `hash` refer to the same entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub hash: Vec<u8>,
    /// True if the child needs a snapshot regardless of its position, because its state is known to differ.
    #[prost(bool, tag = "5")]
    pub snapshot: bool,
    /// True if the subscribing node needs entries only until it has caught up. Such a temporary subscription is accepted even if
    /// the parent already has its maximum number of permanent subscribers.
    #[prost(bool, tag = "6")]
    pub catch_up: bool,
}

/// A committed entry, exactly as it appears in the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TailEntry {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(enumeration = "EntryKind", tag = "3")]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

impl From<&LogEntry> for TailEntry {
    fn from(entry: &LogEntry) -> Self {
        Self { index: entry.index, term: entry.term, kind: entry.kind as i32, data: entry.data.clone() }
    }
}

impl TailEntry {
    /// Converts this message to a log entry.
    ///
    /// # Errors
    /// Fails if the entry's kind is unknown to this release.
    pub fn into_entry(self) -> Result<LogEntry, DecodeError> {
        let kind = EntryKind::try_from(self.kind).map_err(|_| {
            DecodeError::Invalid("the log entry has an unknown kind, probably written by a newer release: upgrade this node")
        })?;
        Ok(LogEntry { index: self.index, term: self.term, kind, data: self.data })
    }
}

/// A run of consecutive committed entries. An empty batch serves as a heartbeat from the parent.
#[derive(Clone, PartialEq, Message)]
pub struct TailBatch {
    #[prost(uint64, tag = "1")]
    pub subscription: u64,
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<TailEntry>,
    /// The highest index that the parent knows to be committed.
    #[prost(uint64, tag = "3")]
    pub commit_index: u64,
    /// The Raft id of the current leader, according to the voter from which this chain of observers receives the log. `term` is
    /// that leader's term.
    #[prost(fixed64, tag = "4")]
    pub leader: u64,
    #[prost(uint64, tag = "5")]
    pub term: u64,
    /// Identifies the process of the voter from which this chain of observers receives the log. That voter keeps increasing
    /// `pulse` while it is in contact with a leader, and observers forward the value unchanged. If `pulse` stops increasing, the
    /// chain has lost contact with the cluster.
    #[prost(fixed64, tag = "6")]
    pub root: u64,
    #[prost(uint64, tag = "7")]
    pub pulse: u64,
    /// Number of observers that the batch has passed through on its way from a voter. It is 0 if a voter sent it directly.
    #[prost(uint32, tag = "8")]
    pub depth: u32,
    /// An index that the parent has applied, at which the child can compare its state with `hash`. 0 for none.
    #[prost(uint64, tag = "9")]
    pub hash_index: u64,
    #[prost(bytes = "vec", tag = "10")]
    pub hash: Vec<u8>,
    /// The last index that the parent has sent, or 0 if the child has acknowledged it. It reveals a lost batch or a lost
    /// acknowledgement even if no further entries follow.
    #[prost(uint64, tag = "11")]
    pub unacked_index: u64,
}

/// Acknowledges the entries that the child has applied, which allows the parent to send more.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TailAck {
    #[prost(uint64, tag = "1")]
    pub subscription: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum TailReason {
    /// The child has moved to another parent. This reason is sent by the child.
    Left = 0,
    /// The parent already has its maximum number of children.
    Full = 1,
    /// The child needs entries that this parent no longer has, and should subscribe to a voter.
    Behind = 2,
    /// The parent has a different term or state hash at the child's index.
    Diverged = 3,
    /// The parent has no state yet, or is itself disconnected from the cluster.
    NotReady = 4,
}

/// Ends or rejects a subscription.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TailEnd {
    #[prost(uint64, tag = "1")]
    pub subscription: u64,
    #[prost(enumeration = "TailReason", tag = "2")]
    pub reason: i32,
}

/// The assignment of each observer to the node from which it receives the log, as published by the leader. The message with the
/// highest (term, version) is the current one.
#[derive(Clone, PartialEq, Message)]
pub struct Placement {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(fixed64, tag = "3")]
    pub leader: u64,
    #[prost(message, repeated, tag = "4")]
    pub observers: Vec<PlacedObserver>,
    /// Number of voters that the leader can reach, including itself.
    #[prost(uint32, tag = "5")]
    pub voters_healthy: u32,
    /// The cluster's voters and learners. They are listed here because a new observer does not have the stored member list yet.
    #[prost(message, repeated, tag = "6")]
    pub voters: Vec<PlacedVoter>,
    /// The largest backlog for which every reachable voter has memory. 0 if that is not known, and in releases up to 0.7.0.
    #[prost(uint64, tag = "7")]
    pub capacity_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct PlacedObserver {
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    /// The Raft id of the observer's parent, or 0 if it has none yet.
    #[prost(fixed64, tag = "2")]
    pub parent: u64,
    /// The observer's latest report to the leader, included so that every node can display it.
    #[prost(message, optional, tag = "3")]
    pub report: Option<ObserverReport>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct PlacedVoter {
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    #[prost(string, tag = "2")]
    pub node_id: String,
    #[prost(string, tag = "3")]
    pub address: String,
    /// True if the leader can reach this node.
    #[prost(bool, tag = "4")]
    pub alive: bool,
    /// The highest index that the leader knows this node has replicated, included for observers to display.
    #[prost(uint64, tag = "5")]
    pub match_index: u64,
    #[prost(string, tag = "6")]
    pub http_address: String,
    /// The reason why the node does not follow the current log, or empty if it does.
    #[prost(string, tag = "7")]
    pub lagging: String,
}

/// An observer's request to become a member. A follower forwards it to the leader.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ObserverRegister {
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// The `host:port` that the observer's children connect to.
    #[prost(string, tag = "3")]
    pub address: String,
}

/// The status reports of an observer and its descendants, sent to its parent once per second.
#[derive(Clone, PartialEq, Message)]
pub struct ObserverReports {
    #[prost(message, repeated, tag = "1")]
    pub reports: Vec<ObserverReport>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ObserverReport {
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    /// The Raft id of the node that the observer is currently following.
    #[prost(fixed64, tag = "2")]
    pub parent: u64,
    #[prost(uint64, tag = "3")]
    pub applied_index: u64,
    /// The age of the report in microseconds, as accumulated by the nodes that forwarded it.
    #[prost(uint64, tag = "4")]
    pub age_us: u64,
    /// The observer's CPU, memory and network load in basis points. Empty if not measured.
    #[prost(uint32, repeated, tag = "5")]
    pub load_bp: Vec<u32>,
    #[prost(string, tag = "6")]
    pub http_address: String,
    #[prost(string, tag = "7")]
    pub version: String,
    /// The highest machine version that the observer supports. Releases that support only version 1 send 0.
    #[prost(uint32, tag = "8")]
    pub machine_version_max: u32,
    /// The reason why the observer does not follow the current log, or empty if it does.
    #[prost(string, tag = "9")]
    pub lagging: String,
}
