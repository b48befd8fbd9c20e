//! The inputs of [`crate::Driver`], and the messages between the Raft side and the apply side.

use codec::Outcome;
use codec::command::Body;
use codec::log::LogEntry;
use codec::peer::{Beat, Hello, PeerBody};
use codec::row::Change;

/// Identifies a waiting caller. The caller chooses it, and it must be unique in the process.
pub type Token = u64;
/// Monotonic time of this process in µs.
pub type Micros = u64;

/// An input of the Raft side. Events must be passed in the order in which they happened.
#[derive(Debug)]
pub enum Event {
    /// Time has passed. However long the gap was, the driver passes only a few ticks to Raft.
    Tick {
        now_us: Micros,
        wall_us: u64,
    },
    /// A connection to a peer was established. `hello` is the peer's handshake message.
    PeerUp {
        hello: Hello,
    },
    /// A node has responded at one of the addresses in `Effect::ProbePeers`.
    Probed {
        address: String,
        hello: Hello,
    },
    /// All connections to a peer were closed.
    PeerDown {
        raft_id: u64,
    },
    Received {
        from: u64,
        body: PeerBody,
    },
    /// A local caller proposes commands, which complete together.
    Propose {
        token: Token,
        bodies: Vec<Body>,
        deadline_us: Micros,
    },
    ReadIndex {
        token: Token,
        deadline_us: Micros,
    },
    /// Heartbeats from agents connected to this node. `Beat::token` identifies the waiting caller, or is 0 if there is none.
    Beats {
        beats: Vec<Beat>,
        deadline_us: Micros,
    },
    /// A decision that the policy made in `term`: assignments, revocations or forecasts.
    Decided {
        term: u64,
        body: Body,
    },
    /// The log writer has synced the `Effect::Persist` with this number.
    Persisted {
        number: u64,
    },
    /// The response to `Effect::FetchEntries`.
    EntriesFetched {
        fetch: u64,
        entries: Vec<LogEntry>,
    },
    /// The apply side has applied and written a batch.
    Applied(AppliedReport),
    /// The state store was flushed, so the log may be truncated up to this applied index.
    Flushed {
        applied_index: u64,
    },
    /// The checkpoint requested by `Effect::MakeSnapshot` is on disk.
    SnapshotMade {
        index: u64,
        term: u64,
        configuration: codec::log::ConfState,
    },
    SnapshotFailed {
        reason: String,
    },
    /// All files of a peer's snapshot were received and synced. `raft_message` is its `MsgSnapshot`.
    SnapshotReceived {
        from: u64,
        transfer: u64,
        state_dir: String,
        raft_message: bytes::Bytes,
    },
    /// The state directory from `Effect::InstallSnapshot` is in use, and the in-memory state has been rebuilt.
    SnapshotInstalled(InstalledReport),
    /// The transfer started by `Effect::SendSnapshot` has finished or failed.
    SnapshotSent {
        to: u64,
        installed: bool,
    },
    /// The checkpoint at `index` was deleted. A new checkpoint is created when a peer next needs one.
    CheckpointDropped {
        index: u64,
    },
    TransferLeader {
        token: Token,
        to: Option<String>,
        deadline_us: Micros,
    },
    TakeSnapshot {
        token: Token,
    },
    /// A local caller waits until a member has reached its final role or was removed. The response is `Effect::CompleteTask`,
    /// which describes the progress so far if the deadline passes.
    AwaitMember {
        token: Token,
        node_id: String,
        deadline_us: Micros,
    },
    /// Asks every member to recompute its state hash from all rows. `CompleteTask` follows no later than the deadline, and the
    /// view then shows the results.
    Verify {
        token: Token,
        deadline_us: Micros,
    },
    /// This node has finished hashing its rows for a check listed in `AppliedReport::checks`.
    Verified(codec::integrity::VerifyResult),
    /// A read found corrupt data in the state store.
    StateDamaged {
        reason: String,
    },
    /// A read found corrupt data in the log.
    LogDamaged {
        reason: String,
    },
    /// Whether free disk space is too low to keep a long log for lagging peers.
    DiskSpace {
        is_low: bool,
    },
    /// The largest backlog for which this node has memory. It is passed on to the other nodes.
    Capacity {
        backlog_bytes: u64,
    },
    /// The process has begun to shut down, and refuses new requests. Because heartbeats and renewals are refused too, the node
    /// stops expiring leases and locks. A leader also transfers leadership.
    Close,
    /// Transfers leadership and stops accepting work. `Effect::StopReady` follows.
    Stop,
}

/// The report that the apply side sends to the Raft side after each batch.
#[derive(Debug, Default)]
pub struct AppliedReport {
    pub index: u64,
    pub term: u64,
    pub revision: u64,
    pub cluster_us: u64,
    /// True while a restored cluster is on hold.
    pub is_held: bool,
    pub hash: [u8; 16],
    /// The state hash after each applied entry, for comparison with the peers' hashes.
    pub hashes: Vec<(u64, [u8; 16])>,
    /// Bytes of log applied in this batch. They count toward the flush threshold.
    pub log_bytes: u64,
    /// The sequence numbers and outcomes of this node's commands that were applied.
    pub resolved: Vec<(u64, Outcome)>,
    /// True if this batch contained the command that opens this node's proposer, which the state machine uses to detect resent
    /// commands.
    pub proposer_opened: bool,
    /// Agents whose registration or status changed: (id, agent_epoch, live).
    pub agents: Vec<(String, u64, bool)>,
    /// The expired timers, ready to be proposed. Set only on the leader.
    pub due: Option<codec::command::Expire>,
    pub retention: Option<codec::command::Retention>,
    /// True if the scan for `retention` stopped at a limit on its work, so that the next one should follow soon.
    pub is_retention_cut_short: bool,
    /// Cluster time of the earliest timer that is based on cluster time. The leader uses it to decide when to scan for expired
    /// timers.
    pub next_due_cluster_us: Option<u64>,
    pub next_due_wall_us: Option<u64>,
    /// The new Raft configuration, if it changed.
    pub configuration: Option<codec::log::ConfState>,
    /// All stored members, if any of them changed.
    pub members: Option<Vec<Member>>,
    pub live_tasks: u64,
    /// The estimated memory of the live tasks.
    pub backlog_bytes: u64,
    pub machine_version: u32,
    /// True if this report responds to `ApplyInput::LookForDue`, even if nothing was found.
    pub looked: bool,
    /// The index at which this replica's hash differs from the leader's, if any.
    pub hash_mismatch: Option<u64>,
    /// `HashCheck` commands that were applied.
    pub checks: Vec<CheckApplied>,
}

/// A `HashCheck` command that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckApplied {
    /// Index of the entry that contained the check.
    pub at: u64,
    /// The index at which the hashes are compared.
    pub index: u64,
    /// The id of the state verification that this check requests, or 0 for a plain hash comparison. A verification must read the
    /// rows as of index `at`, so that entry is then the last of its batch.
    pub verify: u64,
    /// True if the check was the only command in its entry.
    pub alone: bool,
}

/// A member of the cluster as stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node_id: String,
    pub raft_id: u64,
    pub address: String,
    pub drain: codec::row::DrainState,
    /// The requested role. `state` shows whether the Raft configuration matches it yet.
    pub role: codec::row::MemberRole,
    pub state: codec::row::MemberState,
    /// Raft ids of the members that this member replaces. They are removed once it has reached its requested role.
    pub replaces: Vec<u64>,
    /// True if the log records that the member has found its state damaged and stopped serving it.
    pub fenced: bool,
    /// True if the member is joining and still has to fetch blobs.
    pub lacks_blobs: bool,
}

/// A complete report on the state machine, built at startup or after installing a snapshot.
#[derive(Debug, Default)]
pub struct InstalledReport {
    /// A report that lists all members and agents, not only those that changed.
    pub report: AppliedReport,
    /// True if this node's proposer is open in the loaded state.
    pub proposer_known: bool,
}

/// An input of the apply side.
#[derive(Debug)]
pub enum ApplyInput {
    /// Committed entries in order, with the Raft configuration that results from each configuration change among them.
    Entries { entries: Vec<LogEntry>, configurations: Vec<(u64, codec::log::ConfState)> },
    /// Asks the leader's apply thread to find the timers that have expired by the given cluster time and wall time, and up to
    /// `forget` items whose retention period has passed.
    /// `wall_us` may be ahead of the real time by `doubted_us`, which retention leaves out.
    LookForDue { cluster_us: u64, wall_us: u64, doubted_us: u64, forget: usize },
    /// Reports whether this node is the leader. State changes are passed to the scheduling policy only while `leader` is true.
    Role { leader: bool, term: u64 },
    /// The id of this node's proposer, which identifies the commands whose outcomes must be reported.
    Proposer { proposer: u64 },
}

/// The result of applying one batch, for the runtime to write and publish.
#[derive(Debug, Default)]
pub struct AppliedBatch {
    /// The changes to write in one atomic batch. They include the meta row.
    pub changes: Vec<Change>,
    pub signals: Vec<machine::Signal>,
    pub report: AppliedReport,
    /// Entries that were not applied because the batch was full or a verification must read the rows first. Pass them to the next
    /// step.
    pub rest: Option<ApplyInput>,
}
