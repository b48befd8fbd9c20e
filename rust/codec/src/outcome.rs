//! The outcome of a command, which is stored with its proposer and returned to the node that proposed it.

use std::fmt::Display;

use prost::{Enumeration, Message};

use crate::command::{LockOwner, StepId};
use crate::row::LockHold;

/// The reason that the state machine rejected a command. The HTTP layer maps each to a status and a stable error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Refusal {
    /// The command was accepted.
    None = 0,
    /// 404: the task, agent, key or node does not exist.
    NotFound = 1,
    /// 409 `exists`: the id is already in use with a different body.
    Exists = 2,
    /// 422 `idempotency_mismatch`: the idempotency key was already used with a different body.
    IdempotencyMismatch = 3,
    /// 409 `wrong_state`: the command is not allowed in the object's current state.
    WrongState = 4,
    /// 409 `stale_epoch`: the attempt no longer holds the task. The outcome names the current holder.
    StaleEpoch = 5,
    /// 409 `stale_agent`: the agent has registered again.
    StaleAgent = 6,
    /// 412 `precondition_failed`: the condition on the revision is not met. The outcome has the current revision.
    PreconditionFailed = 7,
    /// 422 `unknown_dependency`: a dependency does not exist.
    UnknownDependency = 8,
    /// 422 `cycle`: the dependencies form a cycle.
    Cycle = 9,
    /// 422 `invalid`: the named field is invalid. The HTTP layer normally catches this first.
    Invalid = 10,
    /// 429 `too_many_live_tasks` for live tasks, and `limit_exceeded` for any other limit.
    LimitExceeded = 11,
    /// The proposer is unknown or retired. The node must open a new one and propose the command again.
    ProposerUnknown = 12,
    /// A leader-only command was proposed in a different term.
    StaleTerm = 13,
    /// 500 `internal_invariant`: the command would have broken an invariant. Its bytes are saved for analysis.
    InternalInvariant = 14,
    /// The command was based on state that has since changed.
    StaleRead = 15,
    /// 507 `disk_full`: the disk is too full to accept the command.
    DiskFull = 16,
    /// The command is a duplicate whose stored result has already been discarded, because the node that proposed it had
    /// acknowledged that result.
    Forgotten = 17,
    /// 409 `would_lose_quorum`: the nodes remaining after the removal would have no quorum.
    WouldLoseQuorum = 18,
    /// 409 `member_alive`: the node is still reachable, so it cannot be replaced.
    MemberAlive = 19,
    /// 429 `tenant_limit`: the tenant has reached one of its limits.
    TenantLimit = 20,
    /// 409 `settled`: the conflict has already been resolved.
    Settled = 50,
    /// 409 `conflict`: the request causes a conflict, and the conflict policy rejects it.
    Conflict = 51,
    /// 413 `transaction_too_large`: the transaction reads or compares too much data.
    TransactionTooLarge = 45,
    /// The task is a planning task, whose result must be a graph of tasks. The HTTP layer must send the result as a
    /// [`crate::command::Plan`] command instead of an ordinary completion.
    PlanExpected = 30,
    /// 409 `lock_held`: another owner holds the lock. The outcome names the holder.
    LockHeld = 40,
    /// 409 `stale_token`: the lock has ended or been granted again. The outcome names the current holder.
    StaleToken = 41,
    /// 409 `deadlock`: the request was not queued because it would cause a deadlock. The outcome describes the cycle.
    Deadlock = 42,
    /// 409 `budget_exhausted`: the budget has less left than the command needs.
    BudgetExhausted = 55,
    /// 400 `cost_estimate_needed`: the budget limits a unit that the task has no estimate for.
    CostEstimateNeeded = 56,
    /// 422 `unknown_budget`: the budget does not exist.
    UnknownBudget = 57,
    /// 422 `unknown_quota`: the quota does not exist.
    UnknownQuota = 58,
    /// 409 `negotiation_over`: the task has been awarded, or the maximum number of rounds has been reached.
    NegotiationOver = 65,
    /// 429 `limit_exceeded`: the limit on the number of locks, leases, budgets or similar objects has been reached.
    TooMany = 70,
    /// 409 `agent_id_in_use`: another process is registered under this id, and its lease has not expired.
    AgentIdInUse = 75,
    /// 409 `too_many_steps`: the task has reached its limit on the number or size of its steps.
    TooManySteps = 76,
    /// 410 `forgotten`: retention has deleted a task that the command needs.
    PartForgotten = 77,
    /// 422 `unknown_blob`: a value refers to a blob that its tenant has not stored.
    UnknownBlob = 78,
    /// 409 `journal_unsupported`: the agent recorded a step in the newer (journal) format, but did not register with the label
    /// that declares support for that format.
    JournalUnsupported = 79,
    /// 413 `payload_too_large`: applying the command would take too much memory.
    TooLarge = 80,
    /// 409: the state of a user's session does not allow the command. The API's error code comes from the outcome's [`Reason`].
    Conversation = 81,
    /// 503 `restore_unconfirmed`: the cluster was restored from a backup, and no operator has released it yet.
    RestoreUnconfirmed = 82,
}

/// The outcome of one command. Fields that do not apply to the command have their default values.
#[derive(Clone, PartialEq, Message)]
pub struct Outcome {
    #[prost(enumeration = "Refusal", tag = "1")]
    pub refusal: i32,
    /// The command's revision. For a duplicate request, this is the revision of the existing row.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The task's status after the command ([`crate::row::Status`]).
    #[prost(enumeration = "crate::row::Status", tag = "3")]
    pub status: i32,
    /// The task's current epoch, even if the command carried a stale one.
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    /// The task's current agent, for `StaleEpoch` and `WrongState`.
    #[prost(string, tag = "5")]
    pub agent_id: String,
    #[prost(uint64, tag = "6")]
    pub agent_epoch: u64,
    /// For a submission, the task ids in the order of the command. A duplicate returns the ids of the original submission.
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub task_ids: Vec<Vec<u8>>,
    /// For a submission, the task names in the same order as `task_ids`, so that a duplicate can return them.
    #[prost(string, repeated, tag = "8")]
    pub names: Vec<String>,
    /// True if the same request had already been applied, so that nothing changed.
    #[prost(bool, tag = "9")]
    pub replayed: bool,
    /// The JSON pointer of the field that caused the rejection.
    #[prost(string, tag = "10")]
    pub field: String,
    /// A description of the rejection. It is stored and hashed, so its wording must not change between releases. The server
    /// rewords it for clients in `pysrc/taskquorum_server/http/rejection_text.py`.
    #[prost(string, tag = "11")]
    pub detail: String,
    /// The key's revision after the command, or its current revision if the command was rejected. `create_revision` and
    /// `key_version` describe the key at the same moment.
    #[prost(uint64, tag = "12")]
    pub key_revision: u64,
    #[prost(uint64, tag = "13")]
    pub create_revision: u64,
    #[prost(uint64, tag = "14")]
    pub key_version: u64,
    #[prost(message, optional, boxed, tag = "20")]
    pub lock: Option<Box<LockOutcome>>,
    /// If the task's result was discarded because of a conflict, the id of that conflict. Empty otherwise.
    #[prost(string, tag = "30")]
    pub conflict: String,
    /// For a transaction, whether all conditions were true. `results` holds the outcome of each operation.
    #[prost(bool, tag = "25")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "26")]
    pub results: Vec<Outcome>,
    /// For a rejected transaction, the 1-based position of the rejected operation, or 0 if no operation was the cause.
    #[prost(uint32, tag = "27")]
    pub operation: u32,
    /// The JSON value of a key that a transaction read.
    #[prost(bytes = "vec", tag = "28")]
    pub value: Vec<u8>,
    #[prost(string, tag = "29")]
    pub lease: String,
    #[prost(message, optional, boxed, tag = "31")]
    pub step: Option<Box<StepOutcome>>,
    /// The code and arguments of the rejection. Rejections that were added in machine version 12 or later set this instead of
    /// `detail`.
    #[prost(message, optional, boxed, tag = "32")]
    pub reason: Option<Box<Reason>>,
}

/// The reason for a rejection, as a code and arguments. The server turns them into a message, so releases can change the wording.
#[derive(Clone, PartialEq, Message)]
pub struct Reason {
    /// The name of the reason. It selects the message from `REASONS` in `pysrc/taskquorum_server/http/rejection_text.py`.
    #[prost(string, tag = "1")]
    pub code: String,
    /// The values that the message shows.
    #[prost(string, repeated, tag = "2")]
    pub arguments: Vec<String>,
}

/// The part of an outcome that concerns a task's steps.
#[derive(Clone, PartialEq, Message)]
pub struct StepOutcome {
    /// Number of the task's awaited children that have ended. See [`crate::row::Steps`].
    #[prost(uint64, tag = "1")]
    pub calls_ended: u64,
    /// The reason that a step must wait before it runs, such as a full budget or quota.
    #[prost(enumeration = "crate::row::HeldBack", tag = "2")]
    pub held_back: i32,
    /// Time in milliseconds until the quota's rate limit allows the step to run, or 0 if the step must instead wait for other
    /// steps to finish.
    #[prost(uint64, tag = "3")]
    pub wait_ms: u64,
    /// The cluster time of the command, from which sleeps are measured.
    #[prost(uint64, tag = "4")]
    pub cluster_us: u64,
    /// The number of the task's most recently recorded step. Always 0 before machine version 7.
    #[prost(uint32, tag = "5")]
    pub last_number: u32,
    /// For a retry or fork from an earlier step, the later steps that were kept because they have external side effects. The list
    /// may be truncated, and `kept_count` is the total.
    #[prost(message, repeated, tag = "6")]
    pub kept: Vec<KeptEffect>,
    #[prost(uint32, tag = "7")]
    pub kept_count: u32,
    /// The amounts that a step with a ceiling has reserved.
    #[prost(message, repeated, tag = "8")]
    pub reserved: Vec<crate::command::Amount>,
    /// True if the step reserved only its equal share of the budget instead of its whole `ceiling`. It could reserve more after
    /// the other steps finish.
    #[prost(bool, tag = "9")]
    pub is_share: bool,
}

/// A recorded step that was kept when its task was retried or forked from an earlier step, because it has external side effects.
#[derive(Clone, PartialEq, Message)]
pub struct KeptEffect {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(message, optional, tag = "2")]
    pub id: Option<StepId>,
}

/// The part of an outcome that concerns a lock.
#[derive(Clone, PartialEq, Message)]
pub struct LockOutcome {
    /// The granted token, or 0 if the lock was not granted. If the command was accepted, 0 means that the request is queued.
    #[prost(uint64, tag = "1")]
    pub token: u64,
    /// Time from this command until the lock expires, or 0 if it is held until the attempt ends.
    #[prost(uint64, tag = "2")]
    pub expires_in_ms: u64,
    /// The revision of this lock request. When the request stops waiting, the notification carries the same number, which
    /// identifies the client to respond to.
    #[prost(uint64, tag = "3")]
    pub asked: u64,
    /// The lock's current holder, or one of them if it is shared.
    #[prost(message, optional, tag = "4")]
    pub holder: Option<LockHold>,
    /// The owners in a deadlock, starting with the rejected one. Each wants a lock that the next one holds.
    #[prost(message, repeated, tag = "5")]
    pub circle: Vec<LockLink>,
}

#[derive(Clone, PartialEq, Message)]
pub struct LockLink {
    #[prost(message, optional, tag = "1")]
    pub owner: Option<LockOwner>,
    #[prost(string, tag = "2")]
    pub wants: String,
}

impl Outcome {
    pub fn accepted(revision: u64) -> Self {
        Self { revision, ..Self::default() }
    }

    pub fn refused(refusal: Refusal, field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { refusal: refusal as i32, field: field.into(), detail: detail.into(), ..Self::default() }
    }

    /// Builds a rejection with a [`Reason`]. Every new rejection uses this function instead of [`Outcome::refused`].
    pub fn refused_for(refusal: Refusal, field: impl Into<String>, code: &str, arguments: &[&dyn Display]) -> Self {
        let reason = Reason { code: code.into(), arguments: arguments.iter().map(ToString::to_string).collect() };
        Self { reason: Some(reason.into()), ..Self::refused(refusal, field, "") }
    }

    pub fn is_accepted(&self) -> bool {
        self.refusal == Refusal::None as i32
    }
}
