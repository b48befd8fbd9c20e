//! Rows of the state store: column families, keys and values.
//!
//! A value is a version byte and a message. Keys are made by the functions of [`key`] and
//! [`index`] and nowhere else: big-endian numbers, so that byte order is the order of the domain.
//! Tenant-scoped keys begin with the tenant's length and bytes.

use prost::bytes::BufMut;
use prost::bytes::buf::UninitSlice;
use prost::{Enumeration, Message};

use crate::command::{Amount, Label};
use crate::frame::{DecodeError, VERSION};

mod access;
mod audit;
mod blob;
mod budget;
mod conflict;
mod document;
mod event;
pub mod index;
pub mod key;
mod lease;
mod lock;
mod member;
mod negotiation;
mod people;
mod shared;
mod step;
mod task;

pub use access::{Change, ReadError, StateRead, row_hash};
pub use audit::AuditRow;
pub use blob::{BlobRow, BlobUsageRow};
pub use budget::{BudgetQuestion, BudgetRow, BudgetUnit, QuotaRow, Reservation};
pub use conflict::{ConflictKind, ConflictParty, ConflictRow};
pub use document::DocumentRow;
pub use event::{Event, EventKind, EventRow, EventRowBuilder, TimelineEvent};
pub use lease::LeaseRow;
pub use lock::{LockHold, LockRow, LockWait};
pub use member::{DrainState, MemberRole, MemberRow, MemberState};
pub use negotiation::{BidRow, NegotiationRow};
pub use people::{Dialogue, Heard, Question, SignalRow};
pub use shared::{AdmissionBacklogRow, DependentsRow, DirectRow, SharedKind};
pub use step::{OpenStep, STEPS_LABEL, StepIndexRow, StepRow, Steps};
pub use task::{HeldBack, Status, TaskError, TaskRow};

/// Column families of the state store. The name is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Cf {
    /// [`MetaRow`] under the empty key: applied index, configuration, revision, time, hash. Not hashed.
    Meta = 0,
    /// task key → [`TaskRow`].
    Task = 1,
    /// task id + [`ValueKind`] (+ attempt) → raw bytes (no version byte): payload, result, checkpoint, logs, answers, steps.
    Value = 2,
    /// agent id → [`AgentRow`].
    Agent = 3,
    /// node id → [`MemberRow`].
    Member = 4,
    /// session id (+ entry index) → [`SessionRow`], [`SessionOutcomes`].
    Session = 5,
    /// tenant, key → [`KeyRow`]; below an empty tenant lie the operator's [`DocumentRow`]s and the rows
    /// of each [`SharedKind`].
    Key = 6,
    /// tenant, idempotency key → [`IdempotencyRow`].
    Idempotency = 7,
    /// revision → [`EventRow`]. What watch streams.
    Event = 8,
    /// Index rows with empty values, derived from tasks: not hashed. See [`index`].
    Index = 9,
}

impl Cf {
    pub const ALL: [Cf; 10] =
        [Cf::Meta, Cf::Task, Cf::Value, Cf::Agent, Cf::Member, Cf::Session, Cf::Key, Cf::Idempotency, Cf::Event, Cf::Index];

    pub fn name(self) -> &'static str {
        match self {
            Cf::Meta => "meta",
            Cf::Task => "task",
            Cf::Value => "blob",
            Cf::Agent => "agent",
            Cf::Member => "member",
            Cf::Session => "session",
            Cf::Key => "key",
            Cf::Idempotency => "idempotency",
            Cf::Event => "event",
            Cf::Index => "index",
        }
    }

    /// Whether its rows count in the state hash (invariants.md: equal-state-hash).
    pub fn hashed(self) -> bool {
        !matches!(self, Cf::Meta | Cf::Index)
    }
}

/// Encodes a row's value.
pub fn encode(message: &impl Message) -> Vec<u8> {
    let mut out = vec![0; 1 + message.encoded_len()];
    out[0] = VERSION;
    let mut filled = Filled { out: &mut out, bytes: 1 };
    message.encode_raw(&mut filled);
    assert!(filled.bytes == filled.out.len(), "a message has the length that it says");
    out
}

/// A buffer as long as what is written to it. A vector would look for room before each byte, and rows are mostly numbers, which are
/// written byte by byte.
struct Filled<'a> {
    out: &'a mut [u8],
    bytes: usize,
}

// SAFETY: `chunk_mut` is what `out` has behind the bytes that are written, and `remaining_mut` its length.
unsafe impl BufMut for Filled<'_> {
    fn remaining_mut(&self) -> usize {
        self.out.len() - self.bytes
    }

    unsafe fn advance_mut(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        UninitSlice::new(&mut self.out[self.bytes..])
    }

    fn put_slice(&mut self, bytes: &[u8]) {
        self.out[self.bytes..self.bytes + bytes.len()].copy_from_slice(bytes);
        self.bytes += bytes.len();
    }

    fn put_u8(&mut self, byte: u8) {
        self.out[self.bytes] = byte;
        self.bytes += 1;
    }
}

/// Decodes a row's value.
pub fn decode<M: Message + Default>(value: &[u8]) -> Result<M, DecodeError> {
    match value.split_first() {
        None => Err(DecodeError::Incomplete { needed: 1 }),
        Some((&VERSION, rest)) => Ok(M::decode(rest)?),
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
    /// Declared totals; what is taken follows from the tasks it holds.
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
    /// Wall time of the last status change.
    #[prost(uint64, tag = "14")]
    pub changed_wall_us: u64,
    /// Revision of its newest ResetAgent: what the policy learned of it before is forgotten.
    #[prost(uint64, tag = "30")]
    pub reset_revision: u64,
    /// See `RegisterAgent`.
    #[prost(uint32, tag = "100")]
    pub prefetch: u32,
    /// How far its bids were from what came of them, in basis points; 0 for a bidder that keeps its word.
    #[prost(uint32, tag = "40")]
    pub bid_gap_bp: u32,
    /// Cluster times at which its lease was lost of late, oldest first.
    #[prost(uint64, repeated, tag = "50")]
    pub losses_cluster_us: Vec<u64>,
    /// It gets no work before this cluster time; 0 for never cordoned.
    #[prost(uint64, tag = "51")]
    pub cordoned_until_cluster_us: u64,
    /// How often in a row.
    #[prost(uint32, tag = "52")]
    pub cordons: u32,
    /// See `RegisterAgent`: by these a repeated registration, and another process that claims the id, are recognised.
    #[prost(bytes = "vec", tag = "101")]
    pub process: Vec<u8>,
    #[prost(bytes = "vec", tag = "102")]
    pub request: Vec<u8>,
    /// 16 bytes: the task that it runs, or is kept free for, and beside which it gets no other (`TaskRow::suspect`); empty for
    /// none.
    #[prost(bytes = "vec", tag = "103")]
    pub isolates: Vec<u8>,
}

/// Label of an agent that works for one tenant alone.
pub const TENANT_LABEL: &str = "taskquorum.tenant";

impl AgentRow {
    /// The only tenant that the agent works for; `None` for all.
    pub fn only_tenant(&self) -> Option<&str> {
        self.labels.iter().find(|label| label.key == TENANT_LABEL && !label.value.is_empty()).map(|label| &*label.value)
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct SessionRow {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// Sequences below are resolved.
    #[prost(uint64, tag = "2")]
    pub resolved_below: u64,
    #[prost(uint64, tag = "3")]
    pub opened_revision: u64,
    /// A newer session of the node has taken over: nothing of this one is applied any more.
    #[prost(bool, tag = "4")]
    pub retired: bool,
}

/// Outcomes of one session's commands in one entry.
#[derive(Clone, PartialEq, Message)]
pub struct SessionOutcomes {
    #[prost(uint64, repeated, tag = "1")]
    pub sequences: Vec<u64>,
    #[prost(message, repeated, tag = "2")]
    pub outcomes: Vec<crate::outcome::Outcome>,
}

#[derive(Clone, PartialEq, Message)]
pub struct KeyRow {
    /// JSON text.
    #[prost(bytes = "vec", tag = "1")]
    pub value: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint64, tag = "3")]
    pub create_revision: u64,
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// The lease that it goes with, "" for none.
    #[prost(string, tag = "5")]
    pub lease: String,
    /// In the history: revision of the write that replaced this one, or deleted the key.
    #[prost(uint64, tag = "6")]
    pub replaced_revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct IdempotencyRow {
    #[prost(bytes = "vec", tag = "1")]
    pub body_hash: Vec<u8>,
    /// The first submit's outcome.
    #[prost(message, optional, tag = "2")]
    pub outcome: Option<crate::outcome::Outcome>,
    #[prost(uint64, tag = "3")]
    pub created_cluster_us: u64,
}

/// Saved in the batch of the rows it belongs to.
#[derive(Clone, PartialEq, Message)]
pub struct MetaRow {
    #[prost(uint64, tag = "1")]
    pub applied_index: u64,
    #[prost(uint64, tag = "2")]
    pub applied_term: u64,
    #[prost(message, optional, tag = "3")]
    pub configuration: Option<crate::log::ConfState>,
    /// Applied commands.
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    #[prost(uint64, tag = "5")]
    pub cluster_us: u64,
    #[prost(uint64, tag = "6")]
    pub wall_us: u64,
    /// 16 bytes, big-endian.
    #[prost(bytes = "vec", tag = "7")]
    pub hash: Vec<u8>,
    #[prost(uint32, tag = "8")]
    pub machine_version: u32,
    #[prost(fixed64, tag = "9")]
    pub cluster_id: u64,
    /// Oldest revision that watch can still replay.
    #[prost(uint64, tag = "10")]
    pub events_first_revision: u64,
    #[prost(uint64, tag = "11")]
    pub tasks_submitted: u64,
    #[prost(uint64, tag = "12")]
    pub tasks_forgotten: u64,
    /// Tasks by status, in the order of [`Status::ALL`].
    #[prost(uint64, repeated, tag = "13")]
    pub tasks_by_status: Vec<u64>,
    /// Rows of the idempotency column family, and stored payload and result bytes of ended tasks:
    /// what retention counts.
    #[prost(uint64, tag = "14")]
    pub idempotency_rows: u64,
    #[prost(uint64, tag = "15")]
    pub ended_bytes: u64,
    /// The operator's documents, all kinds together.
    #[prost(uint64, tag = "16")]
    pub documents: u64,
    /// Revision from which on the history of keys is whole; 0 for a cluster that has always kept it.
    #[prost(uint64, tag = "40")]
    pub key_history_from: u64,
    /// Records of what operators did.
    #[prost(uint64, tag = "41")]
    pub audits: u64,
}

/// What a row of [`Cf::Value`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ValueKind {
    Payload = 1,
    Result = 2,
    Checkpoint = 3,
    /// Per attempt: the newest 64 KiB of NDJSON lines `{"t","level","text"}`.
    Log = 4,
    /// What a task waits for: the schema of the answer, and the answer that counts when nobody gives one.
    Schema = 5,
    Otherwise = 6,
    /// A JSON array of `{"name","from","value"}`, oldest first.
    Answers = 7,
    /// The last [`NegotiationRow`] of the task, encoded as a row's value.
    Negotiation = 8,
    /// A [`StepRow`] by number, and its [`StepIndexRow`] by identity, encoded as rows' values.
    Step = 9,
    StepIndex = 10,
}
