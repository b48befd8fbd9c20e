//! The records of the Raft log database, and the hash chain that is used to verify the log's integrity.

use bytes::Bytes;
use prost::{Enumeration, Message};
use xxhash_rust::xxh3::Xxh3;

use crate::frame::{DecodeError, Frame, FrameKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum EntryKind {
    Normal = 0,
    /// A Raft configuration change. The entry's `data` is an encoded `eraftpb::ConfChangeV2`.
    ConfChange = 1,
}

/// A log entry as passed between the consensus layer and the log store. A normal entry with empty `data` is the no-op that starts
/// a new term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    pub kind: EntryKind,
    pub data: Bytes,
}

/// A stored log record, which holds an entry and the chain hash up to and including that entry.
#[derive(Clone, PartialEq, Message)]
pub struct LogRecord {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(enumeration = "EntryKind", tag = "3")]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    #[prost(fixed64, tag = "5")]
    pub chain: u64,
}

impl LogRecord {
    pub fn new(entry: &LogEntry, chain_before: u64) -> Self {
        let chain = chain_hash(chain_before, entry);
        Self { index: entry.index, term: entry.term, kind: entry.kind as i32, data: entry.data.clone(), chain }
    }

    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        Frame::encode_message(FrameKind::LogRecord, self, out);
    }

    /// Decodes a stored record. The caller must verify the chain hash.
    pub fn decode_frame(bytes: &[u8]) -> Result<Self, DecodeError> {
        Frame::decode_message(FrameKind::LogRecord, bytes)
    }

    pub fn into_entry(self) -> Result<LogEntry, DecodeError> {
        let kind = EntryKind::try_from(self.kind).map_err(|_| {
            DecodeError::Invalid("the log entry has an unknown kind, probably written by a newer release: upgrade this node")
        })?;
        Ok(LogEntry { index: self.index, term: self.term, kind, data: self.data })
    }
}

/// Returns the chain hash after appending `entry` to a chain with the hash `before`. An empty chain has the hash 0.
pub fn chain_hash(before: u64, entry: &LogEntry) -> u64 {
    let mut hasher = Xxh3::with_seed(before);
    hasher.update(&entry.index.to_be_bytes());
    hasher.update(&entry.term.to_be_bytes());
    hasher.update(&[entry.kind as i32 as u8]);
    hasher.update(&entry.data);
    hasher.digest()
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The Raft id of the node voted for in `term`, or 0 for none.
    #[prost(fixed64, tag = "2")]
    pub vote: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfState {
    #[prost(fixed64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(fixed64, repeated, tag = "2")]
    pub learners: Vec<u64>,
    #[prost(fixed64, repeated, tag = "3")]
    pub voters_outgoing: Vec<u64>,
    #[prost(fixed64, repeated, tag = "4")]
    pub learners_next: Vec<u64>,
    #[prost(bool, tag = "5")]
    pub auto_leave: bool,
}

/// The position just before the log's first entry, and the state directory that belongs to the log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogBase {
    /// Index of the last entry that has been removed from the log.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The chain hash at `index`.
    #[prost(fixed64, tag = "3")]
    pub chain: u64,
    /// Name of the current state directory inside the data directory.
    #[prost(string, tag = "4")]
    pub state_dir: String,
}

/// The identity of a node, created together with its data directory.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Identity {
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// The id of the node's cluster, or 0 until it joins one.
    #[prost(fixed64, tag = "3")]
    pub cluster_id: u64,
    /// The cluster's initial configuration, kept in case the node restarts between bootstrapping and applying its first entry.
    #[prost(message, optional, tag = "4")]
    pub bootstrap: Option<Bootstrap>,
    /// The Raft ids that this node used earlier and gave up because its data was damaged, newest last. They are never reused. 0
    /// stands for an id that could not be read. At most the newest 16 are kept.
    #[prost(fixed64, repeated, tag = "5")]
    pub retired: Vec<u64>,
    /// A description of the data damage that last made this node give up its Raft id, including where the damaged files were
    /// moved.
    #[prost(string, tag = "6")]
    pub damaged: String,
    /// The id of the cluster that this node belonged to when it last gave up its Raft id because of damaged data, or 0 if
    /// unknown. Such a node never takes part in forming a new cluster.
    #[prost(fixed64, tag = "7")]
    pub former_cluster_id: u64,
}

/// A new cluster's initial configuration. It is chosen by the node with the lowest name when all nodes are empty.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Bootstrap {
    #[prost(fixed64, tag = "1")]
    pub cluster_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub members: Vec<BootstrapMember>,
    #[prost(uint64, tag = "3")]
    pub wall_us: u64,
    /// The backup that every member restored before forming the cluster, or `None` if the cluster starts empty.
    #[prost(message, optional, tag = "4")]
    pub seed: Option<Seed>,
    /// The machine version of the cluster's first rows, with which the log must be replayed from its start. It is 0 if a release
    /// before 0.9.0 created or forwarded this configuration.
    #[prost(uint32, tag = "5")]
    pub machine_version: u32,
    /// The size of the disk of the node that chose this configuration. It is 0 below machine version 15.
    #[prost(uint64, tag = "6")]
    pub disk_bytes: u64,
}

/// Identifies a restored backup. All nodes must agree on it before they form a cluster from that backup.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Seed {
    /// A 16-byte checksum of the whole backup.
    #[prost(bytes = "vec", tag = "1")]
    pub digest: Vec<u8>,
    /// The backup's revision. The following fields hold its cluster time and its 16-byte state hash.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint64, tag = "3")]
    pub cluster_us: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub hash: Vec<u8>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct BootstrapMember {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(fixed64, tag = "2")]
    pub raft_id: u64,
    #[prost(string, tag = "3")]
    pub address: String,
}

/// The last synced position of the log, stored in a separate small file (invariants.md: log-reaches-witness).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Witness {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(fixed64, tag = "3")]
    pub chain: u64,
    /// The Raft term that this node last saved. A second copy of the term and of `vote` is kept here, so that the node cannot
    /// lose a vote that it has already cast.
    #[prost(uint64, tag = "4")]
    pub saved_term: u64,
    #[prost(fixed64, tag = "5")]
    pub vote: u64,
    /// A counter that increases with every write. Of the file's two slots, the one with the higher value is current.
    #[prost(uint64, tag = "6")]
    pub sequence: u64,
}
