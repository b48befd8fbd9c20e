//! Commands that only the leader proposes (tags 40–49 of [`super::Body`]): scheduling decisions, timers and integrity checks.

use prost::{Enumeration, Message};

/// The scheduler's assignments of tasks to agents. An assignment that is no longer valid is skipped without affecting the others.
#[derive(Clone, PartialEq, Message)]
pub struct Assign {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Assignment>,
    /// For each task type, the agents that may be given tasks as soon as they are ready, without involving the scheduler.
    #[prost(message, repeated, tag = "2")]
    pub direct: Vec<DirectType>,
}

/// The agents to which new tasks of one type may be assigned without waiting for the scheduler, in order of preference. If the
/// list is empty, all tasks of that type go through the scheduler.
#[derive(Clone, PartialEq, Message)]
pub struct DirectType {
    #[prost(string, tag = "1")]
    pub task_type: String,
    #[prost(message, repeated, tag = "2")]
    pub agents: Vec<DirectAgent>,
    /// The scheduler has found that all tasks that were queued at or before this cluster time are interchangeable, so an agent
    /// that becomes free can simply take the oldest. See `DirectRow`.
    #[prost(uint64, tag = "3")]
    pub alike_until_cluster_us: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct DirectAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    /// The epoch of the agent's registration when the scheduler read it.
    #[prost(uint64, tag = "2")]
    pub agent_epoch: u64,
    /// The agent's score while all its slots are free. This and the next two fields were added in machine version 14.
    #[prost(uint32, tag = "3")]
    pub score: u32,
    /// By how much the score falls as the agent's slots fill up.
    #[prost(uint32, tag = "4")]
    pub full_cost: u32,
    /// The positions in the list, as a bit set, of the faster agents that get a task instead of this one if they have room.
    #[prost(uint32, tag = "5")]
    pub yields_to: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Assignment {
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    /// The task's epoch when the scheduler read it.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(uint64, tag = "4")]
    pub agent_epoch: u64,
    /// The components of the score for which the scheduler chose this agent, in basis points and in the order of
    /// `Weights::in_order`. The components for the runner-up agent (`instead_of`) follow them.
    #[prost(sint32, repeated, tag = "5")]
    pub terms: Vec<i32>,
    /// If true, the task is already running elsewhere, and this agent gets a speculative second copy of it. The result of
    /// whichever copy completes first is used.
    #[prost(bool, tag = "6")]
    pub clone: bool,
    /// If true, the agent is full and prefetches the task, starting it when one of its attempts ends. The task stays queued until
    /// then.
    #[prost(bool, tag = "100")]
    pub ahead: bool,
    /// The agent with the second best score, or an empty string if no other agent could take the task.
    #[prost(string, tag = "10")]
    pub instead_of: String,
}

/// Takes running tasks away from their agents, so that they can run elsewhere or make room for other tasks. Items that no longer
/// match the task's current attempt are skipped.
#[derive(Clone, PartialEq, Message)]
pub struct Revoke {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Revocation>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Revocation {
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    /// The attempt's epoch when the scheduler read it.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(enumeration = "RevokeReason", tag = "4")]
    pub reason: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum RevokeReason {
    /// A much more urgent task needs the agent's capacity. Its service class (a band of priorities) is at least two levels
    /// higher.
    Preempted = 0,
    /// The task will finish sooner on another agent, even though moving it loses some work.
    Rebalanced = 1,
    /// The agent's node will be drained before the attempt could finish.
    Drained = 2,
}

impl RevokeReason {
    /// Returns the reason as it appears in timelines and in messages to agents.
    pub fn name(self) -> &'static str {
        match self {
            Self::Preempted => "preempted",
            Self::Rebalanced => "rebalanced",
            Self::Drained => "drained",
        }
    }
}

/// Reports the tasks that the scheduler now expects to miss their deadlines. Items that are out of date are skipped.
#[derive(Clone, PartialEq, Message)]
pub struct Forecast {
    #[prost(message, repeated, tag = "1")]
    pub tasks: Vec<LateTask>,
}

#[derive(Clone, PartialEq, Message)]
pub struct LateTask {
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    /// The task's epoch when the scheduler read it.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The minimum time until the task ends, in milliseconds.
    #[prost(uint64, tag = "3")]
    pub ends_in_ms: u64,
    /// The minimum time until the task and all of its successors in the graph have ended, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub graph_ends_in_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ExpireReason {
    /// The task's `not_before` time or backoff has passed, so it becomes ready.
    Delay = 0,
    /// The agent did not pick up its assignment in time.
    Unclaimed = 1,
    RunTimeout = 2,
    /// The task's `queue_ms`, `total_ms` or `deadline` has passed.
    Deadline = 3,
    /// The grace period of a cancellation has ended.
    CancelGrace = 4,
    /// The task's question was not answered by its deadline.
    Input = 5,
    /// The task is suspected of crashing agents and must run alone on one. It has now run alone, or waited for an idle agent, for
    /// the maximum time.
    Isolation = 6,
}

#[derive(Clone, PartialEq, Message)]
pub struct Expire {
    #[prost(message, repeated, tag = "1")]
    pub tasks: Vec<ExpiredTask>,
    #[prost(message, repeated, tag = "2")]
    pub agents: Vec<ExpiredAgent>,
    /// Nodes whose drain deadline has passed.
    #[prost(string, repeated, tag = "3")]
    pub drained_nodes: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub shared: Vec<ExpiredShared>,
}

/// Identifies a lease, lock, quota or similar object whose timer has expired. See [`crate::row::SharedKind`].
#[derive(Clone, PartialEq, Message)]
pub struct ExpiredShared {
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// The row's key without the kind prefix.
    #[prost(bytes = "vec", tag = "2")]
    pub name: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ExpiredTask {
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(enumeration = "ExpireReason", tag = "3")]
    pub reason: i32,
}

/// An agent whose lease has expired on the leader.
#[derive(Clone, PartialEq, Message)]
pub struct ExpiredAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    #[prost(uint64, tag = "2")]
    pub agent_epoch: u64,
}

/// Deletes data that has exceeded its retention limits. One entry holds at most 1,000 items.
#[derive(Clone, PartialEq, Message)]
pub struct Retention {
    /// The 16-byte ids of the ended tasks to delete.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub task_ids: Vec<Vec<u8>>,
    /// The row keys of the idempotency records to delete.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub idempotency_keys: Vec<Vec<u8>>,
    /// Delete up to `events_max` events below this revision, oldest first. 0 deletes none.
    #[prost(uint64, tag = "3")]
    pub events_below_revision: u64,
    #[prost(uint32, tag = "4")]
    pub events_max: u32,
    /// The ids of the agents to delete, which were lost or left longer ago than the retention period.
    #[prost(string, repeated, tag = "5")]
    pub agent_ids: Vec<String>,
    /// The row names of the conflict records to delete. This covers only conflicts that involve no task, because the others are
    /// deleted together with their tasks.
    #[prost(bytes = "vec", repeated, tag = "20")]
    pub conflicts: Vec<Vec<u8>>,
    /// The row names of the audit records to delete.
    #[prost(bytes = "vec", repeated, tag = "21")]
    pub audits: Vec<Vec<u8>>,
    /// The sessions to delete or to finish deleting, as keys of the index `BY_USE`.
    #[prost(bytes = "vec", repeated, tag = "22")]
    pub conversations: Vec<Vec<u8>>,
}

/// Publishes the leader's state hash at a log index, so that every replica can compare it with its own.
#[derive(Clone, PartialEq, Message)]
pub struct HashCheck {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The state hash, as 16 big-endian bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
    /// The id of a full verification, or 0 for none. If set, every replica also recomputes its state hash from all stored rows as
    /// of this log entry, and reports the result with this id.
    #[prost(fixed64, tag = "3")]
    pub verify: u64,
}

/// Raises the version of the state machine's behaviour, once every member of the cluster supports the new version. All later
/// commands follow the new version's rules.
#[derive(Clone, PartialEq, Message)]
pub struct RaiseVersion {
    #[prost(uint32, tag = "1")]
    pub machine_version: u32,
}

/// Advances cluster time while no other commands are being proposed.
#[derive(Clone, PartialEq, Message)]
pub struct ClockAdvance {}
