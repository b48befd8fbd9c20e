//! What a command came to: stored with its session, and answered to whoever proposed it.

use prost::{Enumeration, Message};

use crate::command::LockOwner;
use crate::row::LockHold;

/// Why apply refused a command. The HTTP layer maps each to a status and a stable code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Refusal {
    /// Not refused.
    None = 0,
    /// 404: no such task, agent, key or node.
    NotFound = 1,
    /// 409 `exists`: the id is taken by a different body.
    Exists = 2,
    /// 422 `idempotency_mismatch`.
    IdempotencyMismatch = 3,
    /// 409 `wrong_state`: the transition table has no such arrow.
    WrongState = 4,
    /// 409 `stale_epoch`, with the current holder.
    StaleEpoch = 5,
    /// 409 `stale_agent`: the agent has registered again.
    StaleAgent = 6,
    /// 412 `precondition_failed`, with what is there.
    PreconditionFailed = 7,
    /// 422 `unknown_dependency`.
    UnknownDependency = 8,
    /// 422 `cycle`.
    Cycle = 9,
    /// 422 `invalid`: something the edge should have refused (the field is named).
    Invalid = 10,
    /// 429 `too_many_live_tasks`.
    LimitExceeded = 11,
    /// The session is unknown or retired: the node opens a new one and proposes again.
    SessionUnknown = 12,
    /// A leader-only command from another term.
    StaleTerm = 13,
    /// 500 `internal_invariant`: applying it would have broken an invariant; bytes are kept.
    InternalInvariant = 14,
    /// An assignment item read a version that has changed.
    StaleRead = 15,
    /// 507 `disk_full`.
    DiskFull = 16,
    /// The sequence is below the session's low-water mark: resolved long ago.
    Forgotten = 17,
    /// 409 `would_lose_quorum`: what is left after the removal could not commit anything.
    WouldLoseQuorum = 18,
    /// 409 `member_alive`: only a node that nobody hears can be replaced.
    MemberAlive = 19,
    /// 429 `tenant_limit`: the tenant has as much as it may.
    TenantLimit = 20,
    /// 409 `settled`: the conflict is not open any more.
    Settled = 50,
    /// 409 `conflict`: the policy of a conflict that was found refuses the request.
    Conflict = 51,
    /// 413 `transaction_too_large`: it reads or compares more than one command may.
    TransactionTooLarge = 45,
    /// The task's result is to be a graph: the edge proposes it as a [`crate::command::Plan`].
    PlanExpected = 30,
    /// 409 `lock_held`, with the holder.
    LockHeld = 40,
    /// 409 `stale_token`, with the holder: the lock ended, or was granted anew since.
    StaleToken = 41,
    /// 409 `deadlock`, with the circle: the owner was not queued, because owners would wait for each other for ever.
    Deadlock = 42,
    /// 409 `budget_exhausted`: what is left of the budget is less than that.
    BudgetExhausted = 55,
    /// 400 `cost_estimate_needed`: the budget counts something that the task does not estimate.
    CostEstimateNeeded = 56,
    /// 422 `unknown_budget`.
    UnknownBudget = 57,
    /// 422 `unknown_quota`.
    UnknownQuota = 58,
    /// 409 `negotiation_over`: the task is awarded, or there have been as many rounds as there may be.
    NegotiationOver = 65,
    /// 429 `limit_exceeded`: there are as many locks, leases, budgets … as there may be.
    TooMany = 70,
    /// 409 `agent_id_in_use`: another process works under this id, and its lease has not run out.
    AgentIdInUse = 75,
    /// 409 `too_many_steps`: the task has as many steps, or bytes of them, as it may.
    TooManySteps = 76,
    /// 410 `forgotten`: retention has deleted a task that the command needs.
    PartForgotten = 77,
    /// 422 `unknown_blob`: a value refers to a blob that its tenant has not stored.
    UnknownBlob = 78,
}

/// The outcome of one command. Fields without a meaning for a command stay at their default.
#[derive(Clone, PartialEq, Message)]
pub struct Outcome {
    #[prost(enumeration = "Refusal", tag = "1")]
    pub refusal: i32,
    /// Revision of the command, or of the row that a replay answers with.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The task's status after the command ([`crate::row::Status`]).
    #[prost(enumeration = "crate::row::Status", tag = "3")]
    pub status: i32,
    /// The task's current epoch (with a stale one: the one that holds).
    #[prost(uint32, tag = "4")]
    pub epoch: u32,
    /// The task's current agent, for `StaleEpoch` and `WrongState`.
    #[prost(string, tag = "5")]
    pub agent_id: String,
    #[prost(uint64, tag = "6")]
    pub agent_epoch: u64,
    /// Submit: ids in the order of the command (a replay answers with the first submit's).
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub task_ids: Vec<Vec<u8>>,
    /// Submit: names in the same order, for a replay.
    #[prost(string, repeated, tag = "8")]
    pub names: Vec<String>,
    /// Nothing changed: the same request was applied before.
    #[prost(bool, tag = "9")]
    pub replayed: bool,
    /// The field that a refusal is about, as a JSON pointer.
    #[prost(string, tag = "10")]
    pub field: String,
    /// One sentence for people.
    #[prost(string, tag = "11")]
    pub detail: String,
    /// Keys: revision, create revision and version after the command, or of what is there.
    #[prost(uint64, tag = "12")]
    pub key_revision: u64,
    #[prost(uint64, tag = "13")]
    pub create_revision: u64,
    #[prost(uint64, tag = "14")]
    pub key_version: u64,
    #[prost(message, optional, boxed, tag = "20")]
    pub lock: Option<Box<LockOutcome>>,
    /// The id of the conflict that kept a completion from counting; empty for none.
    #[prost(string, tag = "30")]
    pub conflict: String,
    /// Transactions: whether the conditions held, and what each operation came to.
    #[prost(bool, tag = "25")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "26")]
    pub results: Vec<Outcome>,
    /// A refused transaction: the operation that was refused, counted from 1; 0 for none.
    #[prost(uint32, tag = "27")]
    pub operation: u32,
    /// A key that a transaction read: its value as JSON text.
    #[prost(bytes = "vec", tag = "28")]
    pub value: Vec<u8>,
    #[prost(string, tag = "29")]
    pub lease: String,
    #[prost(message, optional, boxed, tag = "31")]
    pub step: Option<Box<StepOutcome>>,
}

/// What a command came to at a task's steps.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct StepOutcome {
    /// See [`crate::row::Steps`].
    #[prost(uint64, tag = "1")]
    pub calls_ended: u64,
    /// Why a call may not begin yet.
    #[prost(enumeration = "crate::row::HeldBack", tag = "2")]
    pub held_back: i32,
    /// Until its turn in the quota; 0 while it waits for other calls to end.
    #[prost(uint64, tag = "3")]
    pub wait_ms: u64,
    /// Of the command: sleeps count from it.
    #[prost(uint64, tag = "4")]
    pub cluster_us: u64,
}

/// What a command came to at a lock.
#[derive(Clone, PartialEq, Message)]
pub struct LockOutcome {
    /// 0: it is not held; with an accepted command, it is waited for.
    #[prost(uint64, tag = "1")]
    pub token: u64,
    /// From the command on; 0 for as long as the attempt.
    #[prost(uint64, tag = "2")]
    pub expires_in_ms: u64,
    /// Revision under which the end of the wait will be told.
    #[prost(uint64, tag = "3")]
    pub asked: u64,
    /// Who has the lock instead; several may.
    #[prost(message, optional, tag = "4")]
    pub holder: Option<LockHold>,
    /// Owners that would wait for each other, the refused one first, each with the lock that it wants and the next one has.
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

    pub fn is_accepted(&self) -> bool {
        self.refusal == Refusal::None as i32
    }
}
