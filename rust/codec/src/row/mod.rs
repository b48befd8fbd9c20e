//! The rows of the state store: its column families, keys and values.
//!
//! A value is a version byte followed by a protobuf message. All keys are built by the functions in [`key`] and [`index`].
//! Numbers in keys are big-endian, so that byte order matches numeric order. Tenant-scoped keys start with the tenant's length
//! and name.

use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{Enumeration, Message};

use crate::command::{Amount, Label, TypeDefaults};
use crate::frame::{DecodeError, VERSION};

mod access;
mod audit;
mod blob;
mod budget;
mod budget_split;
mod conflict;
mod conversation;
mod document;
mod effect;
mod encoder;
mod event;
mod holding;
pub mod index;
pub mod key;
mod lease;
mod live;
mod lock;
mod lost_claims;
mod map;
mod member;
mod memory;
mod negotiation;
mod people;
mod reuse;
mod shared;
mod step;
mod stopping;
mod task;

pub use access::{Change, ReadError, StateRead, row_hash};
pub use audit::{AuditOutcome, AuditRow};
pub use blob::{BlobRow, BlobUsageRow, BlobUseRow};
pub use budget::{
    AMOUNT_MAX, BudgetId, BudgetQuestion, BudgetRow, BudgetUnit, ChildTerms, MONEY, QuotaRow, Reservation, Spending, amount_text,
    current_budget, with_period_of,
};
pub use budget_split::{BudgetSplitRow, SplitLine, add_spending};
pub use conflict::{ConflictKind, ConflictParty, ConflictRow};
pub use conversation::{ConversationRow, ConversationUsageRow, LateItems};
pub use document::DocumentRow;
pub use effect::{DroppedChildren, EffectName, EffectSet, UnlistedEffects};
pub use encoder::{Encoder, encode};
pub use event::{Event, EventKind, EventRow, EventRowBuilder, TimelineEvent};
pub use holding::{Holding, WantedLock};
pub use lease::LeaseRow;
pub use live::{each_live_task, live_ranges};
pub use lock::{LockHold, LockRow, LockWait};
pub use lost_claims::LostClaimsRow;
pub use map::{MAPS_LABEL, MapMembership, MapPage, MapRow};
pub use member::{DrainState, MemberRole, MemberRow, MemberState};
pub use memory::{MemoryAdmission, MemoryEntries, MemoryWait};
pub use negotiation::{BidRow, NegotiationRow};
pub use people::{Dialogue, Heard, OpenQuestion, Question, SignalQueue, SignalRow, WaitPosition};
pub use reuse::{Disqualification, Reuse, ReuseRow, Savings, SourceState};
pub use shared::{AdmissionBacklogRow, AwaitedStopRow, DependentsRow, DirectRow, PendingCancelRow, SharedKind};
pub use step::{
    AskedQuestion, JOURNAL_LABEL, OpenStep, OwnWrites, ReadState, RefusedWrite, STEPS_LABEL, StepIndexRow, StepRow, Steps,
    TrackedRead, VERSION_LABEL,
};
pub use stopping::{STOP_LABEL, StoppingRow};
pub use task::{HeldBack, OrderedRun, PlanRefusals, Positions, Status, TaskError, TaskRow, WarningsRow, task_value};

/// The column families of the state store. Their names are stored on disk and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Cf {
    /// Holds one [`MetaRow`] under the empty key, with the applied index, configuration, revision, time and hash. Not hashed.
    Meta = 0,
    /// Maps a task id to its [`TaskRow`].
    Task = 1,
    /// Holds tasks' payloads, results, checkpoints, logs, answers and steps, as raw bytes without a version byte. The key is a
    /// task id and a [`ValueKind`], plus the attempt number for logs. A small payload or result may be in the task's row instead
    /// (see [`task_value`]).
    Value = 2,
    /// Maps an agent id to its [`AgentRow`].
    Agent = 3,
    /// Maps a node id to its [`MemberRow`].
    Member = 4,
    /// Maps a proposer id to its [`ProposerRow`], and a proposer id plus a log index to [`ProposerOutcomes`].
    Proposer = 5,
    /// Maps a tenant and key to a [`KeyRow`]. Configuration documents ([`DocumentRow`]) and the objects listed in [`SharedKind`]
    /// are stored here too, under an empty tenant name.
    Key = 6,
    /// Maps a tenant and idempotency key to an [`IdempotencyRow`].
    Idempotency = 7,
    /// Holds each [`EventRow`] under the last revision that it covers. Watches stream these rows.
    Event = 8,
    /// Index rows. They are derived from other rows, so they are not hashed. See [`index`].
    Index = 9,
}

impl Cf {
    pub const ALL: [Cf; 10] =
        [Cf::Meta, Cf::Task, Cf::Value, Cf::Agent, Cf::Member, Cf::Proposer, Cf::Key, Cf::Idempotency, Cf::Event, Cf::Index];

    pub fn name(self) -> &'static str {
        match self {
            Cf::Meta => "meta",
            Cf::Task => "task",
            Cf::Value => "blob",
            Cf::Agent => "agent",
            Cf::Member => "member",
            Cf::Proposer => "session",
            Cf::Key => "key",
            Cf::Idempotency => "idempotency",
            Cf::Event => "event",
            Cf::Index => "index",
        }
    }

    /// Returns whether this column family's rows are included in the state hash (invariants.md: equal-state-hash).
    pub fn hashed(self) -> bool {
        !matches!(self, Cf::Meta | Cf::Index)
    }
}

/// Decodes a row's value, after checking its version byte.
pub fn decode<M: Message + Default>(value: &[u8]) -> Result<M, DecodeError> {
    Ok(M::decode(body_of(value)?)?)
}

/// Decodes a row's value into an empty message, without the fields whose tags are in `skipped`. Unlike [`decode`], it does not move
/// the message, which matters for large ones.
pub fn decode_into(message: &mut impl Message, value: &[u8], skipped: &[u32]) -> Result<(), DecodeError> {
    let mut rest = body_of(value)?;
    while !rest.is_empty() {
        let (tag, wire_type) = decode_key(&mut rest)?;
        if skipped.contains(&tag) {
            skip_field(wire_type, tag, &mut rest, DecodeContext::default())?;
        } else {
            message.merge_field(tag, wire_type, &mut rest, DecodeContext::default())?;
        }
    }
    Ok(())
}

fn body_of(value: &[u8]) -> Result<&[u8], DecodeError> {
    match value.split_first() {
        None => Err(DecodeError::Incomplete { needed: 1 }),
        Some((&VERSION, rest)) => Ok(rest),
        Some((&found, _)) => Err(DecodeError::UnknownVersion { found }),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum AgentStatus {
    Up = 0,
    Draining = 1,
    Lost = 2,
    Left = 3,
}

#[derive(Clone, PartialEq, Message)]
pub struct AgentRow {
    #[prost(string, tag = "1")]
    pub node_id: String,
    #[prost(uint64, tag = "2")]
    pub agent_epoch: u64,
    #[prost(message, repeated, tag = "3")]
    pub capabilities: Vec<Amount>,
    /// The agent's declared total resources. Its usage is derived from the tasks that it holds.
    #[prost(message, repeated, tag = "4")]
    pub resources: Vec<Amount>,
    #[prost(message, repeated, tag = "5")]
    pub labels: Vec<Label>,
    #[prost(string, repeated, tag = "6")]
    pub task_types: Vec<String>,
    #[prost(string, tag = "7")]
    pub version: String,
    #[prost(enumeration = "AgentStatus", tag = "8")]
    pub status: i32,
    #[prost(uint64, tag = "9")]
    pub registered_wall_us: u64,
    #[prost(uint64, tag = "10")]
    pub revision: u64,
    #[prost(uint64, tag = "11")]
    pub completed: u64,
    #[prost(uint64, tag = "12")]
    pub failed: u64,
    #[prost(uint64, tag = "13")]
    pub leases_lost: u64,
    /// Wall time of the agent's last status change.
    #[prost(uint64, tag = "14")]
    pub changed_wall_us: u64,
    /// The revision of the latest `ResetAgent` command. The scheduler discards what it learned about the agent before then.
    #[prost(uint64, tag = "30")]
    pub reset_revision: u64,
    /// Number of tasks that the agent can prefetch. See `RegisterAgent`.
    #[prost(uint32, tag = "100")]
    pub prefetch: u32,
    /// Moving average of how much longer the agent's tasks ran than it promised in its bids, in basis points. 0 if it always
    /// finishes on time.
    #[prost(uint32, tag = "40")]
    pub bid_gap_bp: u32,
    /// The cluster times of the agent's recent lease losses, oldest first.
    #[prost(uint64, repeated, tag = "50")]
    pub losses_cluster_us: Vec<u64>,
    /// The cluster time until which the agent is cordoned and gets no work, or 0 if it has never been cordoned.
    #[prost(uint64, tag = "51")]
    pub cordoned_until_cluster_us: u64,
    /// Number of consecutive times that the agent has been cordoned.
    #[prost(uint32, tag = "52")]
    pub cordons: u32,
    /// A random id of the agent's process. Together with `request`, it distinguishes a retried registration from another process
    /// that registers under the same agent id. See `RegisterAgent`.
    #[prost(bytes = "vec", tag = "101")]
    pub process: Vec<u8>,
    #[prost(bytes = "vec", tag = "102")]
    pub request: Vec<u8>,
    /// The 16-byte id of a task that is suspected of crashing agents, if this agent is reserved to run that task alone. Empty
    /// otherwise. See `TaskRow::suspect`.
    #[prost(bytes = "vec", tag = "103")]
    pub isolates: Vec<u8>,
    /// True if the agent was draining when it lost its lease.
    #[prost(bool, tag = "200")]
    pub was_draining: bool,
    /// The cluster time until which the agent's bids come last, because it keeps failing the tasks that it wins.
    #[prost(uint64, tag = "201")]
    pub outranked_until_cluster_us: u64,
    /// The retry policy and time limit that the agent gives to tasks without their own, sorted by task type.
    #[prost(message, repeated, tag = "202")]
    pub defaults: Vec<TypeDefaults>,
    /// True if the agent is drained again whenever it registers. Always false before machine version 15.
    #[prost(bool, tag = "203")]
    pub stays_drained: bool,
}

/// The label that dedicates an agent to a single tenant.
pub const TENANT_LABEL: &str = "taskquorum.tenant";

impl AgentRow {
    /// Returns the tenant that the agent is dedicated to, or `None` if it serves all tenants.
    pub fn only_tenant(&self) -> Option<&str> {
        self.labels.iter().find(|label| label.key == TENANT_LABEL && !label.value.is_empty()).map(|label| &*label.value)
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct ProposerRow {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// The node has received the results of all commands in this proposer whose sequence number is below this value.
    #[prost(uint64, tag = "2")]
    pub resolved_below: u64,
    #[prost(uint64, tag = "3")]
    pub opened_revision: u64,
    /// True if a newer proposer of the same node has replaced this one, so that its commands are no longer applied.
    #[prost(bool, tag = "4")]
    pub retired: bool,
}

/// The outcomes of the commands that one proposer had in one log entry.
#[derive(Clone, PartialEq, Message)]
pub struct ProposerOutcomes {
    #[prost(uint64, repeated, tag = "1")]
    pub sequences: Vec<u64>,
    #[prost(message, repeated, tag = "2")]
    pub outcomes: Vec<crate::outcome::Outcome>,
}

#[derive(Clone, PartialEq, Message)]
pub struct KeyRow {
    /// The key's value, as JSON.
    #[prost(bytes = "vec", tag = "1")]
    pub value: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint64, tag = "3")]
    pub create_revision: u64,
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// The id of the lease that the key is attached to, or an empty string for none.
    #[prost(string, tag = "5")]
    pub lease: String,
    /// In a history row, the revision at which this value was overwritten or deleted.
    #[prost(uint64, tag = "6")]
    pub replaced_revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct IdempotencyRow {
    #[prost(bytes = "vec", tag = "1")]
    pub body_hash: Vec<u8>,
    /// The outcome of the original request.
    #[prost(message, optional, tag = "2")]
    pub outcome: Option<crate::outcome::Outcome>,
    #[prost(uint64, tag = "3")]
    pub created_cluster_us: u64,
}

/// The state machine's position, clocks and counters. It is written atomically with the rows of each batch.
#[derive(Clone, PartialEq, Message)]
pub struct MetaRow {
    #[prost(uint64, tag = "1")]
    pub applied_index: u64,
    #[prost(uint64, tag = "2")]
    pub applied_term: u64,
    #[prost(message, optional, tag = "3")]
    pub configuration: Option<crate::log::ConfState>,
    /// The current revision, which increases by one with every command.
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    #[prost(uint64, tag = "5")]
    pub cluster_us: u64,
    #[prost(uint64, tag = "6")]
    pub wall_us: u64,
    /// The state hash, as 16 big-endian bytes.
    #[prost(bytes = "vec", tag = "7")]
    pub hash: Vec<u8>,
    #[prost(uint32, tag = "8")]
    pub machine_version: u32,
    #[prost(fixed64, tag = "9")]
    pub cluster_id: u64,
    /// The oldest revision that a watch can still replay.
    #[prost(uint64, tag = "10")]
    pub events_first_revision: u64,
    #[prost(uint64, tag = "11")]
    pub tasks_submitted: u64,
    #[prost(uint64, tag = "12")]
    pub tasks_forgotten: u64,
    /// Number of tasks in each status, in the order of [`Status::ALL`].
    #[prost(uint64, repeated, tag = "13")]
    pub tasks_by_status: Vec<u64>,
    /// Number of stored idempotency keys. `ended_bytes` is the stored size of all ended tasks. The retention settings limit both.
    #[prost(uint64, tag = "14")]
    pub idempotency_rows: u64,
    #[prost(uint64, tag = "15")]
    pub ended_bytes: u64,
    /// Total number of configuration documents of all kinds.
    #[prost(uint64, tag = "16")]
    pub documents: u64,
    /// The revision from which old values of keys have been recorded, or 0 if the cluster has recorded them since it was created.
    #[prost(uint64, tag = "40")]
    pub key_history_from: u64,
    /// Number of audit records.
    #[prost(uint64, tag = "41")]
    pub audits: u64,
    /// The revision that raised the cluster to machine version 10, or 0 if it was created at that version or has not reached it. A
    /// task that has not changed since then still has index rows for its status and its agent.
    #[prost(uint64, tag = "42")]
    pub groups_from: u64,
    /// The first revision after the cluster was restored from a backup, or 0. Earlier revisions belong to the old cluster.
    #[prost(uint64, tag = "200")]
    pub restored_revision: u64,
    /// The size of the disk on which the cluster was created, or 0 if that happened before machine version 15.
    #[prost(uint64, tag = "201")]
    pub disk_bytes: u64,
}

impl MetaRow {
    /// Returns the size limit for ended tasks that applies unless the settings name one.
    pub fn default_tasks_bytes_max(&self) -> u64 {
        let highest = crate::document::Retention::default().tasks_bytes_max;
        if self.disk_bytes == 0 { highest } else { highest.min(self.disk_bytes / 4) }
    }

    /// Returns the oldest revision from which a watch can continue. A watcher of the cluster from before a restore may have seen
    /// changes that the backup lacks, so it must read the state again.
    pub fn oldest_event_revision(&self) -> u64 {
        self.events_first_revision.max(self.restored_revision)
    }
}

/// The kind of data in a row of [`Cf::Value`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ValueKind {
    Payload = 1,
    Result = 2,
    Checkpoint = 3,
    /// The newest 64 KiB of one attempt's log, as NDJSON lines of the form `{"t","level","text"}`.
    Log = 4,
    /// The schema for the answer that a suspended task is waiting for. `Otherwise` holds the default answer.
    Schema = 5,
    Otherwise = 6,
    /// The answers that a task has received, as a JSON array of `{"name","from","value"}` objects, oldest first.
    Answers = 7,
    /// The task's latest [`NegotiationRow`], encoded as a row value.
    Negotiation = 8,
    /// An encoded [`StepRow`], keyed by its number. `StepIndex` holds its [`StepIndexRow`], keyed by the step's id.
    Step = 9,
    StepIndex = 10,
    /// A JSON object with metadata that the SDK stores about the task's recorded steps as a whole.
    Notes = 11,
    /// The task's warnings, as an encoded [`WarningsRow`].
    Warnings = 12,
    /// The JSON value of a signal that was addressed to the task, keyed by its sequence number.
    QueuedSignal = 13,
    /// An encoded [`Heard`], keyed by signal name. It records the latest signal with that name that was broadcast to the tenant
    /// and received by this task.
    Heard = 14,
    /// An encoded [`BlobUseRow`], keyed by SHA-256, which counts the task's references to one blob.
    BlobUse = 15,
    /// The encoded [`BudgetRow`] that enforces the task's `max_cost`.
    CostLimit = 16,
    /// The last checkpoint that the task saved before it read a key. It exists only while `TaskRow::checkpoint_reads` is not empty.
    CheckpointBeforeReads = 17,
    /// An encoded [`MapPage`], keyed by its round and its position.
    MapPage = 18,
}
