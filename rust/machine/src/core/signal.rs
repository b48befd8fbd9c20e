//! Notifications about applied commands, for the HTTP layer and the scheduler. Signals are not stored, so a receiver that misses
//! one must read the state instead.

use std::sync::Arc;

use codec::TaskId;
use codec::command::BlobId;
use codec::document::Pause;
use codec::row::{Status, StoppingRow};

use crate::TaskKind;

// A task causes about ten signals, and each receiver reads all of them, so the large fields of rare signals are boxed.
const _: () = assert!(size_of::<Signal>() <= 72);

/// What the scheduler needs to know about the end of an attempt, besides whether it succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndCause {
    #[default]
    Other,
    /// The task's function waits, and will continue in a later attempt.
    Suspended,
    /// The attempt failed with an error that rules out a retry, which usually means bad input.
    NotRetryable,
}

/// A notification that part of the state has changed. A command's signals are delivered after its changes.
#[derive(Clone, Debug, PartialEq)]
pub enum Signal {
    /// The task is now waiting for an agent, or is still waiting but its requirements have changed.
    Ready {
        task: TaskId,
    },
    /// The task left the queue without being assigned.
    Gone {
        task: TaskId,
    },
    /// The task was assigned to an agent and now uses the agent's resources.
    Taken {
        task: TaskId,
        agent: Arc<str>,
        /// Time between the task becoming ready and being assigned, in microseconds of cluster time.
        waited_us: u64,
    },
    /// An attempt ended and released the agent's resources. `success` is `None` if the attempt was revoked.
    Freed {
        task: TaskId,
        agent: Arc<str>,
        /// True if the agent had reported the start or the end of the attempt.
        started: bool,
        run_us: u64,
        success: Option<bool>,
        cause: EndCause,
        kind: Arc<TaskKind>,
        size_hint: u64,
        quality_bp: Option<u32>,
    },
    /// An attempt that has just been `Freed` goes on using the agent's resources and its concurrency key, until it has `Stopped`.
    Stopping(Arc<StoppingRow>),
    Stopped(Arc<StoppingRow>),
    /// The agent that held the task was lost, and the task is waiting for another agent.
    Lost {
        task: TaskId,
    },
    /// The agent reported progress on the task, possibly with a checkpoint.
    Progressed {
        task: TaskId,
        progress_bp: u16,
        checkpoint: bool,
    },
    /// The running task has got its first step, has begun an effect, or has no open effect any more.
    Stepped {
        task: TaskId,
    },
    /// An assignment was skipped because the scheduler based it on outdated state. The rest of its command was applied.
    Stale {
        task: TaskId,
        agent: Arc<str>,
    },
    /// Children were added to the task.
    Expanded {
        task: TaskId,
    },
    /// A task's status changed. This is also sent when the task ends.
    Status {
        task: TaskId,
        status: Status,
    },
    /// The task has a new open question, or is waiting for a new signal.
    Asked {
        task: TaskId,
    },
    /// An answer or the outcome of a child has arrived in the steps of a task that the agent is running.
    Arrived {
        task: TaskId,
        agent: Arc<str>,
    },
    /// A measurement for the metrics by task type.
    Usage(crate::Usage),
    /// An agent's registration or status changed.
    AgentChanged {
        agent: Arc<str>,
    },
    /// The agent has a new assignment to fetch.
    Assigned {
        task: TaskId,
        agent: Arc<str>,
    },
    /// The agent has an instruction to fetch: a cancellation or revocation of `task` or, if that is `None`, a drain or a call for
    /// bids.
    Command {
        task: Option<TaskId>,
        agent: Arc<str>,
    },
    ProposerOpened {
        proposer: u64,
        node_id: String,
    },
    /// A cluster member was added, changed or removed.
    Members,
    Key {
        tenant: String,
        key: String,
    },
    /// The lock request made at revision `asked` has finished waiting. `token` is the granted token, or 0 if it was not granted.
    LockTurn {
        asked: u64,
        token: u64,
    },
    /// The set of tasks that count toward a concurrency key's limit has changed. This is sent only if some task counts toward
    /// that limit even while suspended. `key` is prefixed with the tenant.
    KeyPlaces {
        key: Vec<u8>,
    },
    /// The session with this row key has changed or has been deleted.
    Conversation {
        row_key: Vec<u8>,
    },
    /// A budget's question may have opened or closed.
    Budget {
        tenant: String,
        id: String,
    },
    /// The cluster's settings changed.
    Settings,
    /// A tenant's weight or limits changed.
    Tenant {
        tenant: String,
    },
    /// A rule that pauses scheduling was created, changed or deleted. If it was created, `before` matches no tasks. If it was
    /// deleted, `after` matches no tasks.
    Pause {
        before: Box<Pause>,
        after: Box<Pause>,
    },
    /// A schedule changed, so the next due time may be different.
    Schedules,
    /// The set of copies of a blob changed, or the blob was deleted.
    Blob(BlobId),
    ConfigurationChanged,
    /// This replica's state hash at `index` differs from the leader's.
    HashMismatch {
        index: u64,
        own: [u8; 16],
        leader: [u8; 16],
    },
    /// A command was rejected because it would have broken an invariant. The receiver should save `command` (an encoded
    /// [`codec::Command`]) for analysis and raise an alert.
    Quarantine {
        revision: u64,
        reason: String,
        command: Vec<u8>,
    },
}
