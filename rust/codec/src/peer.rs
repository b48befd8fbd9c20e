//! The messages that nodes exchange, and the classes of traffic (lanes) that each get their own connection.

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::command::{BlobId, Command};
use crate::integrity::{Acknowledged, StateHash, VerifyRequest, VerifyResult};
use crate::log::{Bootstrap, BootstrapMember, ConfState};
use crate::tail::{ObserverRegister, ObserverReports, Placement, TailAck, TailBatch, TailEnd, TailSubscribe};

/// A class of traffic. Each peer has one TCP stream per lane, so that a large transfer never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Lane {
    /// Small, urgent messages: votes, Raft heartbeats, read index requests, agent heartbeats and status reports.
    Control = 0,
    /// Raft append requests and their responses.
    Append = 1,
    /// Commands that are being forwarded to the leader.
    Forward = 2,
    /// Chunks of snapshots and blobs.
    Snapshot = 3,
}

impl Lane {
    pub const ALL: [Lane; 4] = [Lane::Control, Lane::Append, Lane::Forward, Lane::Snapshot];

    pub fn from_u8(lane: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|l| *l as u8 == lane)
    }
}

/// The handshake message, which both sides send first on every stream.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Hello {
    /// The sender's cluster id, or 0 if it has not joined a cluster yet.
    #[prost(fixed64, tag = "1")]
    pub cluster_id: u64,
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// 0 in a probe. Every release responds to such a message with its own `Hello`, and then closes the connection.
    #[prost(fixed64, tag = "3")]
    pub raft_id: u64,
    /// A random number chosen each time the process starts.
    #[prost(fixed64, tag = "4")]
    pub incarnation: u64,
    /// The version of the frame and message formats.
    #[prost(uint32, tag = "5")]
    pub protocol_version: u32,
    /// The [`Lane`] that this stream carries.
    #[prost(uint32, tag = "6")]
    pub lane: u32,
    /// The highest machine version that the sender supports.
    #[prost(uint32, tag = "7")]
    pub machine_version_max: u32,
    /// The nodes that the sender is configured to expect, sent only by empty nodes. Bootstrapping requires the same list on every
    /// node.
    #[prost(string, repeated, tag = "8")]
    pub expected_nodes: Vec<String>,
    /// The Raft address at which other nodes can connect to the sender.
    #[prost(string, tag = "9")]
    pub address: String,
    /// True if this stream carries messages in both directions, so that the receiver need not connect back. Used by observers.
    #[prost(bool, tag = "10")]
    pub duplex: bool,
    /// Set in a response to a node whose Raft id has been removed from the cluster. The receiver must stop.
    #[prost(bool, tag = "11")]
    pub you_were_removed: bool,
    /// Set in a response if another process with the same Raft id connected first. It holds that process's address, and the
    /// receiver must stop. Empty otherwise.
    #[prost(string, tag = "12")]
    pub runs_already_at: String,
    /// True if the sender's HTTP port requires tokens. This and the next two fields were added in release 0.9.0.
    #[prost(bool, tag = "13")]
    pub has_access_control: bool,
    /// True if the sender refuses peers that lack `has_access_control`.
    #[prost(bool, tag = "14")]
    pub demands_access_control: bool,
    /// True if the sender refuses peers that prove their membership neither with a certificate nor with a [`Proof`].
    #[prost(bool, tag = "15")]
    pub demands_proof: bool,
    // Tags from 40 concern data integrity.
    /// Earlier Raft ids of this node, whose data was found damaged and set aside. They are never reused. 0 stands for an id that
    /// could not be read.
    #[prost(fixed64, repeated, tag = "40")]
    pub retired: Vec<u64>,
    /// The reason that this node last gave up a Raft id (see `retired`). Empty if it never has.
    #[prost(string, tag = "41")]
    pub damaged: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct PeerMessage {
    #[prost(
        oneof = "PeerBody",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 20, 21, 22, 23, 24, 25, 26, 30, 40, 41, 42, 43, 50, 51, 60, 61"
    )]
    pub body: Option<PeerBody>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum PeerBody {
    #[prost(message, tag = "1")]
    Hello(Hello),
    /// A Raft message, as an encoded `eraftpb::Message`.
    #[prost(bytes = "bytes", tag = "2")]
    Raft(Bytes),
    #[prost(message, tag = "3")]
    Forward(Forward),
    #[prost(message, tag = "4")]
    ReadIndexRequest(ReadIndexRequest),
    #[prost(message, tag = "5")]
    ReadIndexAnswer(ReadIndexAnswer),
    #[prost(message, tag = "6")]
    Beats(Beats),
    #[prost(message, tag = "7")]
    BeatAnswers(BeatAnswers),
    #[prost(message, tag = "8")]
    Bootstrap(Bootstrap),
    #[prost(message, tag = "9")]
    NodeReport(NodeReport),
    #[prost(message, tag = "10")]
    SnapshotOffer(SnapshotOffer),
    #[prost(message, tag = "11")]
    SnapshotChunk(SnapshotChunk),
    #[prost(message, tag = "12")]
    SnapshotAnswer(SnapshotAnswer),
    // Tags 13 to 19 are membership messages.
    #[prost(message, tag = "13")]
    Welcome(Welcome),
    // Tags from 20 are observer messages. See [`crate::tail`].
    #[prost(message, tag = "20")]
    TailSubscribe(TailSubscribe),
    #[prost(message, tag = "21")]
    TailBatch(TailBatch),
    #[prost(message, tag = "22")]
    TailAck(TailAck),
    #[prost(message, tag = "23")]
    TailEnd(TailEnd),
    #[prost(message, tag = "24")]
    Placement(Placement),
    #[prost(message, tag = "25")]
    ObserverRegister(ObserverRegister),
    #[prost(message, tag = "26")]
    ObserverReports(ObserverReports),
    // Tags from 30 are snapshot messages.
    #[prost(message, tag = "30")]
    SnapshotResume(SnapshotResume),
    // Tags from 40 are integrity checks. See [`crate::integrity`].
    #[prost(message, tag = "40")]
    StateHash(StateHash),
    #[prost(message, tag = "41")]
    VerifyRequest(VerifyRequest),
    #[prost(message, tag = "42")]
    VerifyResult(VerifyResult),
    #[prost(message, tag = "43")]
    Acknowledged(Acknowledged),
    // Tags from 50 are blob transfers, added in machine version 6.
    #[prost(message, tag = "50")]
    BlobRead(BlobRead),
    #[prost(message, tag = "51")]
    BlobChunk(BlobChunk),
    /// A random number, which the dialing node sends before its `Hello`. The other node responds with one of its own.
    #[prost(bytes = "vec", tag = "60")]
    Challenge(Vec<u8>),
    #[prost(message, tag = "61")]
    Proof(Proof),
}

/// Shows which secrets the sender has, with one HMAC of the connection's two challenges for each.
#[derive(Clone, PartialEq, Message)]
pub struct Proof {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub tags: Vec<Vec<u8>>,
}

/// Requests a range of bytes from a blob's file.
#[derive(Clone, PartialEq, Message)]
pub struct BlobRead {
    /// An id for this request, which the response repeats.
    #[prost(fixed64, tag = "1")]
    pub request: u64,
    #[prost(message, optional, tag = "2")]
    pub id: Option<BlobId>,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    #[prost(uint32, tag = "4")]
    pub bytes: u32,
}

/// The response to a [`BlobRead`], containing either all of the requested bytes or an error.
#[derive(Clone, PartialEq, Message)]
pub struct BlobChunk {
    #[prost(fixed64, tag = "1")]
    pub request: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    #[prost(string, tag = "3")]
    pub error: String,
}

/// Commands forwarded to the leader. There is no response, because the sender retries until it sees their outcomes.
#[derive(Clone, PartialEq, Message)]
pub struct Forward {
    #[prost(message, repeated, tag = "1")]
    pub commands: Vec<Command>,
}

/// Sent by the leader to a newly admitted node. It identifies the cluster and lists the members to connect to.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Welcome {
    /// The Raft id that was admitted. A node with the same name but a different Raft id must ignore the message.
    #[prost(fixed64, tag = "1")]
    pub raft_id: u64,
    /// The cluster's initial configuration, from which the state before index 1 is built.
    #[prost(message, optional, tag = "2")]
    pub bootstrap: Option<Bootstrap>,
    /// The cluster's current members.
    #[prost(message, repeated, tag = "3")]
    pub members: Vec<BootstrapMember>,
}

/// Asks the leader for a log index at which a linearizable read is safe.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReadIndexRequest {
    /// An id for the group of reads that share this request. The sender never reuses it.
    #[prost(uint64, tag = "1")]
    pub round: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReadIndexAnswer {
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// The index to read at, or 0 if the responding node cannot act as leader.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// Agent heartbeats that are being relayed to the leader, which is the only node that extends leases.
#[derive(Clone, PartialEq, Message)]
pub struct Beats {
    #[prost(message, repeated, tag = "1")]
    pub beats: Vec<Beat>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Beat {
    /// An id that the node forwarding this heartbeat uses to match the leader's response. 0 means that the node sent the
    /// heartbeat on the agent's behalf and expects no response.
    #[prost(uint64, tag = "1")]
    pub token: u64,
    #[prost(string, tag = "2")]
    pub agent_id: String,
    #[prost(uint64, tag = "3")]
    pub agent_epoch: u64,
    /// The agent's CPU, memory and network load in basis points. Empty if not reported.
    #[prost(uint32, repeated, tag = "4")]
    pub load_bp: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct BeatAnswers {
    #[prost(message, repeated, tag = "1")]
    pub answers: Vec<BeatAnswer>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct BeatAnswer {
    #[prost(uint64, tag = "1")]
    pub token: u64,
    /// The length of the granted lease, measured from when the agent sent the heartbeat. 0 if the lease was not extended.
    #[prost(uint64, tag = "2")]
    pub lease_ms: u64,
    /// True if the agent is lost or is registered under a different epoch, so that it must register again.
    #[prost(bool, tag = "3")]
    pub stale: bool,
    #[prost(bool, tag = "4")]
    pub unknown: bool,
    #[prost(uint64, tag = "5")]
    pub heartbeat_ms: u64,
}

/// The status report that each node sends to the others once per second, and whenever its health changes.
#[derive(Clone, PartialEq, Message)]
pub struct NodeReport {
    #[prost(uint64, tag = "1")]
    pub applied_index: u64,
    #[prost(uint64, tag = "2")]
    pub flushed_index: u64,
    /// The log index at which `hash`, the 16-byte state hash, was taken. Hashes are compared only at equal indexes.
    #[prost(uint64, tag = "3")]
    pub hash_index: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub hash: Vec<u8>,
    /// The node's CPU, memory and network load in basis points.
    #[prost(uint32, repeated, tag = "5")]
    pub load_bp: Vec<u32>,
    #[prost(uint64, tag = "6")]
    pub wall_us: u64,
    #[prost(string, tag = "7")]
    pub http_address: String,
    #[prost(string, tag = "8")]
    pub version: String,
    #[prost(uint32, tag = "9")]
    pub agents: u32,
    /// The node's Raft role: `leader`, `follower`, `candidate` or `learner`.
    #[prost(string, tag = "10")]
    pub role: String,
    /// The highest machine version that the sender supports. Releases that support only version 1 send 0.
    #[prost(uint32, tag = "11")]
    pub machine_version_max: u32,
    /// The reason why the sender does not follow the current log. Empty if it does, and in releases up to 0.7.0.
    #[prost(string, tag = "12")]
    pub lagging: String,
    /// Missing in releases up to 0.7.0.
    #[prost(message, optional, tag = "13")]
    pub pace: Option<NodePace>,
    /// The Raft ids of the members from which the sender has recently received nothing.
    #[prost(fixed64, repeated, tag = "14")]
    pub silent: Vec<u64>,
    /// True if the receiver should send its own report immediately.
    #[prost(bool, tag = "15")]
    pub wants_reply: bool,
    #[prost(bool, tag = "16")]
    pub has_slow_disk: bool,
    /// The addresses from the sender's settings that it uses in place of the stored ones.
    #[prost(message, repeated, tag = "17")]
    pub moved: Vec<NewAddress>,
    /// The largest backlog for which the sender has memory. 0 if that is not known, and in releases up to 0.7.0.
    #[prost(uint64, tag = "18")]
    pub capacity_bytes: u64,
    /// The reason that the sender has fenced itself. Empty if it is not fenced.
    #[prost(string, tag = "40")]
    pub fenced: String,
}

/// The longest times that a node has recently waited for a sync of its log, and for a batch of entries to be applied.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct NodePace {
    #[prost(uint64, tag = "1")]
    pub slowest_sync_us: u64,
    #[prost(uint64, tag = "2")]
    pub slowest_apply_us: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct NewAddress {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(string, tag = "2")]
    pub address: String,
}

/// Starts a snapshot transfer by listing the snapshot's files and the Raft message that they belong to.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotOffer {
    /// A random id for the transfer, chosen by the sender.
    #[prost(fixed64, tag = "1")]
    pub transfer: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
    #[prost(message, optional, tag = "4")]
    pub configuration: Option<ConfState>,
    #[prost(message, repeated, tag = "5")]
    pub files: Vec<SnapshotFile>,
    /// The encoded `eraftpb::Message` (MsgSnapshot) to pass to Raft once the files are durable.
    #[prost(bytes = "bytes", tag = "6")]
    pub raft_message: Bytes,
    /// If true, the sender waits for a [`SnapshotResume`] and starts from that position. If false, it starts at the beginning.
    #[prost(bool, tag = "7")]
    pub resumable: bool,
}

/// The position at which a snapshot transfer resumes. The receiver has already received and verified all files before `file`, and
/// the first `offset` bytes of that file.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotResume {
    #[prost(fixed64, tag = "1")]
    pub transfer: u64,
    /// An index into `SnapshotOffer::files`. It equals the number of files if nothing is missing.
    #[prost(uint32, tag = "2")]
    pub file: u32,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// CRC32C of the file's first `offset` bytes. If the sender's checksum differs, it sends the file from the start.
    #[prost(fixed32, tag = "4")]
    pub crc32c: u32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotFile {
    /// A plain file name. The receiver rejects names that contain a path separator or start with a dot.
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// CRC32C of the whole file.
    #[prost(fixed32, tag = "3")]
    pub crc32c: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotChunk {
    #[prost(fixed64, tag = "1")]
    pub transfer: u64,
    /// An index into `SnapshotOffer::files`.
    #[prost(uint32, tag = "2")]
    pub file: u32,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
    /// CRC32C of `data` as read from the sender's disk. Releases before 0.2 omit it.
    #[prost(fixed32, optional, tag = "5")]
    pub crc32c: Option<u32>,
}

/// The receiver's report on the result of a snapshot transfer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotAnswer {
    #[prost(fixed64, tag = "1")]
    pub transfer: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// True if the snapshot is installed and durable. If false, `reason` explains the failure.
    #[prost(bool, tag = "3")]
    pub installed: bool,
    #[prost(string, tag = "4")]
    pub reason: String,
}
