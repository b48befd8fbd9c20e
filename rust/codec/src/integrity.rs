//! Messages with which members check each other's state and logs (peer tags 40–49; invariants.md: equal-state-hash).

use prost::Message;

/// A member's state hash at one applied index. It is sent to every other member at each multiple of 4,096 entries and at every
/// `HashCheck` command.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StateHash {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The state hash, as 16 big-endian bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
}

/// Asks the leader to make every member recompute its state hash from all stored rows. There is no response. The sender retries
/// until it applies a `HashCheck` command with the same `verify` id.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VerifyRequest {
    /// A non-zero random number, chosen by the sender, that identifies this verification.
    #[prost(fixed64, tag = "1")]
    pub verify: u64,
}

/// The result of a member's verification of its rows. It is sent to every other member.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VerifyResult {
    #[prost(fixed64, tag = "1")]
    pub verify: u64,
    /// The applied index at which the rows were read, which is the index of the `HashCheck` entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The 16-byte hash that the state machine maintained incrementally.
    #[prost(bytes = "vec", tag = "3")]
    pub kept: Vec<u8>,
    /// The 16-byte hash recomputed from the stored rows. Empty if `error` is set.
    #[prost(bytes = "vec", tag = "4")]
    pub computed: Vec<u8>,
    #[prost(uint64, tag = "5")]
    pub rows: u64,
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// The reason that the rows could not be read, including the file, the position, and the expected and actual checksums.
    #[prost(string, tag = "7")]
    pub error: String,
}

/// The last log position that a member has acknowledged in this term. The leader sends it to that member when they connect. If
/// the member's log ends before this position, the member has lost entries that it had confirmed as stored
/// (invariants.md: damaged-log-never-votes).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Acknowledged {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}
