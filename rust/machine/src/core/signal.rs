//! Notices of an applied entry for the HTTP layer and the policy. Signals are transient: a receiver that
//! misses one reads the state.

use std::sync::Arc;

use codec::TaskId;
use codec::command::BlobId;
use codec::document::Pause;
use codec::row::Status;

/// A hint to look again. All of a command's signals follow its changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Signal {
    /// The task waits for an agent now (or again, with other requirements).
    Ready {
        task: TaskId,
    },
    /// The task left the queue without an Assign.
    Gone {
        task: TaskId,
    },
    /// The task left the queue by an Assign; the agent's resources are taken.
    Taken {
        task: TaskId,
        agent: Arc<str>,
        /// Cluster time between ready and this, in µs.
        waited_us: u64,
    },
    /// The agent's resources are free again. `success` is `None` when the attempt was revoked.
    Freed {
        task: TaskId,
        agent: Arc<str>,
        /// It had reported its start, or its end.
        started: bool,
        run_us: u64,
        success: Option<bool>,
        task_type: String,
        size_hint: u64,
        quality_bp: Option<u32>,
    },
    /// The agent that held the task was lost: it waits for another one.
    Lost {
        task: TaskId,
    },
    /// The agent reported its progress, perhaps with a checkpoint.
    Progressed {
        task: TaskId,
        progress_bp: u16,
        checkpoint: bool,
    },
    /// The leader's proposal read a version that has changed: the item was refused alone.
    Stale {
        task: TaskId,
        agent: Arc<str>,
    },
    /// The task has more children than before.
    Expanded {
        task: TaskId,
    },
    /// A task's status changed, its end included.
    Status {
        task: TaskId,
        status: Status,
    },
    /// An agent's registration or status changed.
    AgentChanged {
        agent: Arc<str>,
    },
    /// The agent has an assignment to fetch.
    Assigned {
        task: TaskId,
        agent: Arc<str>,
    },
    /// The agent has something else to fetch: a cancel or a revocation of `task`, or without one a drain or a call for bids.
    Command {
        task: Option<TaskId>,
        agent: Arc<str>,
    },
    SessionOpened {
        session: u64,
        node_id: String,
    },
    /// A member's row changed.
    Members,
    Key {
        tenant: String,
        key: String,
    },
    /// The wait that was asked for at this revision is over: with the lock under `token`, or without it (0).
    LockTurn {
        asked: u64,
        token: u64,
    },
    /// The operator's settings changed.
    Settings,
    /// A tenant's weight or limits changed.
    Tenant {
        tenant: String,
    },
    /// What a pause holds changed; one that is new or gone holds nothing before or after.
    Pause {
        before: Pause,
        after: Pause,
    },
    /// A schedule changed: the next firing may be another.
    Schedules,
    /// A blob has other copies than before, or was deleted.
    Blob(BlobId),
    ConfigurationChanged,
    /// This replica's hash at `index` differs from the leader's.
    HashMismatch {
        index: u64,
        own: [u8; 16],
        leader: [u8; 16],
    },
    /// A command was refused because it would have broken an invariant: its bytes (an encoded
    /// [`codec::Command`]) are to be kept for study, and an alert raised.
    Quarantine {
        revision: u64,
        reason: String,
        command: Vec<u8>,
    },
}
