//! The outputs of [`crate::Driver`]: actions that the runtime executes in order.

use codec::Outcome;
use codec::log::{HardState, Identity, LogBase, LogEntry};
use codec::peer::{BeatAnswer, Lane, PeerBody};

use crate::event::{ApplyInput, Micros, Token};
use crate::health::Service;

/// The outcome of a group of proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalEnd {
    /// Every command of the group was applied and has an outcome.
    Applied,
    /// The deadline passed after some commands were sent to a leader, so they may still be applied.
    OutcomeUnknown,
    /// The deadline passed before any command was sent to a leader.
    NoLeader,
    /// No command was accepted, because this node is fenced or the cluster has stopped writes. The node's view has the reason.
    Refused,
}

#[derive(Debug)]
pub enum Effect {
    /// Appends the entries, atomically replacing any conflicting tail, saves the hard state, and syncs once. The log writer
    /// responds with `Event::Persisted`.
    Persist {
        number: u64,
        entries: Vec<LogEntry>,
        hard_state: Option<HardState>,
    },
    /// Deletes the log entries up to and including `base_index`. The write is not synced and has no response.
    Truncate {
        base_index: u64,
    },
    /// Loads the entries `[low, high)` from disk, up to `bytes_max` bytes.
    FetchEntries {
        fetch: u64,
        low: u64,
        high: u64,
        bytes_max: u64,
    },
    /// Sends a message without blocking. A full queue drops only Raft messages, which Raft resends.
    Send {
        to: u64,
        lane: Lane,
        body: PeerBody,
    },
    /// Passes an input to the apply thread.
    Apply(ApplyInput),
    /// Reports the outcome of a group of proposals to its caller.
    CompleteProposal {
        token: Token,
        end: ProposalEnd,
        outcomes: Vec<Outcome>,
    },
    CompleteRead {
        token: Token,
        readable: bool,
    },
    CompleteBeats(Vec<BeatAnswer>),
    CompleteTask {
        token: Token,
        done: bool,
        detail: String,
    },
    /// Announces the leader as this node sees it. `leader` is 0 if there is none.
    LeaderChanged {
        leader: u64,
        node_id: Option<String>,
        term: u64,
        is_self: bool,
        /// How long the previous leader had been silent. It is 0 if there was none, or if it was this node.
        silent_us: Micros,
    },
    /// Announces that requests should move to another node, or that they no longer need to.
    ServiceChanged(Service),
    /// Loads that agents reported to this leader, as (agent id, CPU, memory and network in basis points).
    AgentLoads(Vec<(String, [u16; 3])>),
    /// Reports expired leases, with the time since each agent's last heartbeat or since this leader took over its lease.
    AgentsLost {
        silent_us: Vec<Micros>,
    },
    /// Saves and syncs the identity, then writes and flushes the first rows (`machine::Machine::bootstrap_rows`). Both must
    /// finish before the next effect is executed. The apply side then loads the state.
    Bootstrap(Identity),
    /// Saves and syncs an observer's identity and cluster id, which are then announced to peers.
    SaveIdentity(Identity),
    /// Creates a checkpoint of the state store. The response is `SnapshotMade`.
    MakeSnapshot,
    /// Streams the newest checkpoint to a peer. The response is `SnapshotSent`.
    SendSnapshot {
        to: u64,
        raft_message: bytes::Bytes,
    },
    /// Installs a snapshot. One synced write records the new state directory, the snapshot's log position (`base`) and the hard
    /// state, and clears the log. The runtime then switches the state store, rebuilds the in-memory state, and responds with
    /// `Persisted { number }` and `SnapshotInstalled`.
    ///
    /// `base.chain`, the log's chained checksum, is 0 here, because the log store takes it from the snapshot transfer.
    InstallSnapshot {
        number: u64,
        base: LogBase,
        hard_state: HardState,
    },
    /// Flushes the state store in the background. The response is `Flushed`.
    Flush,
    /// Notifies the sender whether its snapshot was installed.
    AnswerSnapshot {
        to: u64,
        transfer: u64,
        index: u64,
        installed: bool,
        reason: String,
    },
    /// Sets the complete list of nodes to connect to, as (name, host:port).
    DialPeers(Vec<(String, String)>),
    /// Sets the complete list of addresses to probe about once a second, as (name, host:port). A response is `Event::Probed`.
    ProbePeers(Vec<(String, String)>),
    /// Closes the connections of a Raft id that was removed from the cluster, and notifies it of the removal if it reconnects.
    RefusePeer {
        raft_id: u64,
    },
    /// Reports that the cluster has removed this node and stops it permanently. No data is deleted.
    Removed {
        reason: String,
    },
    /// Deletes the state directory of a received snapshot that is no longer needed.
    DropSnapshot {
        state_dir: String,
    },
    /// Durably marks this node's state as untrusted, so that it is not used after a restart either. The directory is set aside
    /// once a new state is installed.
    Fence {
        reason: String,
    },
    /// Durably records that the node lost data that it had acknowledged and must never vote under this identity again, then stops
    /// the node. At the next startup, the node sets all its files aside and uses a new identity.
    Retire {
        reason: String,
    },
    /// Logs the reason and stops the node. No data is deleted.
    Halt {
        reason: String,
    },
    StopReady,
}
