//! The kinds of shared objects other than keys, such as leases and locks. Their rows are stored in the same column family as
//! keys, under an empty tenant name.

use crate::command::DirectAgent;

/// The kind of a shared row, which is the second byte of its key. [`crate::document::DocumentKind`] uses the numbers below 64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum SharedKind {
    /// A [`super::LeaseRow`], keyed by tenant and id.
    Lease = 64,
    /// A [`super::LockRow`], keyed by tenant and name.
    Lock = 65,
    /// A [`super::BudgetRow`], keyed by tenant and id.
    Budget = 66,
    /// A [`super::QuotaRow`], keyed by tenant and id.
    Quota = 67,
    /// A [`super::NegotiationRow`], keyed by tenant and task id.
    Negotiation = 68,
    /// A [`super::ConflictRow`], keyed by tenant, inverted revision and inverted position.
    Conflict = 69,
    /// A [`super::SignalRow`], keyed by tenant and name.
    Signal = 70,
    /// A [`super::KeyRow`] that has since been overwritten or deleted, keyed by tenant, key and revision.
    KeyHistory = 71,
    /// The JSON value of a tenant-wide signal, keyed by tenant and name.
    SignalValue = 72,
    /// A [`super::AuditRow`], keyed by inverted revision.
    Audit = 73,
    /// An [`AdmissionBacklogRow`], keyed by the resource that the remaining tasks are waiting for.
    AdmissionBacklog = 74,
    /// A [`DependentsRow`], keyed by the id of the task that ended.
    Dependents = 75,
    /// A [`DirectRow`], keyed by task type.
    Direct = 76,
    /// A [`super::BlobRow`], keyed by tenant and hexadecimal SHA-256.
    Blob = 77,
    /// A [`super::BlobUsageRow`], keyed by tenant.
    BlobUsage = 78,
    /// A [`PendingCancelRow`], keyed by task id.
    PendingCancel = 79,
    /// A [`super::StoppingRow`], keyed by agent, task id and epoch.
    Stopping = 80,
    /// A user's session ([`super::ConversationRow`]), keyed by tenant and name.
    Conversation = 81,
    /// The JSON of a session's state or of one of its items, keyed by tenant, name and number.
    ConversationValue = 82,
    /// The total size of a tenant's sessions ([`super::ConversationUsageRow`]), keyed by tenant.
    ConversationUsage = 83,
    /// A [`super::BudgetSplitRow`], keyed by tenant and the budget's id.
    BudgetSplit = 84,
    /// A [`super::LostClaimsRow`], keyed by task id.
    LostClaims = 85,
    /// A [`super::MapRow`], keyed by the parent's id and the round.
    Map = 86,
    /// An [`AwaitedStopRow`], keyed by the id of the live task and that of the waiting one.
    AwaitedStop = 87,
    /// A [`super::ReuseRow`], keyed by tenant and digest.
    Reuse = 88,
}

impl SharedKind {
    pub const ALL: [SharedKind; 25] = [
        Self::Lease,
        Self::Lock,
        Self::Budget,
        Self::Quota,
        Self::Negotiation,
        Self::Conflict,
        Self::Signal,
        Self::KeyHistory,
        Self::SignalValue,
        Self::Audit,
        Self::AdmissionBacklog,
        Self::Dependents,
        Self::Direct,
        Self::Blob,
        Self::BlobUsage,
        Self::PendingCancel,
        Self::Stopping,
        Self::Conversation,
        Self::ConversationValue,
        Self::ConversationUsage,
        Self::BudgetSplit,
        Self::LostClaims,
        Self::Map,
        Self::AwaitedStop,
        Self::Reuse,
    ];

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Records that a resource was freed and that some of the tasks waiting for it have not been checked yet, because there were too
/// many for one command. The next command checks the rest.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AdmissionBacklogRow {
    /// The cluster time from which the leader should propose a command to check the remaining tasks.
    #[prost(uint64, tag = "1")]
    pub since_cluster_us: u64,
}

/// Records that a task has ended and that some of the tasks that depend on it have not been updated yet, because there were too
/// many for one command. The next command updates the rest.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DependentsRow {
    /// The cluster time at which the task ended.
    #[prost(uint64, tag = "1")]
    pub ended_cluster_us: u64,
    #[prost(uint64, tag = "2")]
    pub ended_revision: u64,
    /// The id of the first dependent that has not been updated yet.
    #[prost(bytes = "vec", tag = "3")]
    pub next: Vec<u8>,
}

/// Records that a task still has to be cancelled, because its cancelled ancestor had too many descendants for one command. A
/// later command cancels it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PendingCancelRow {
    #[prost(uint64, tag = "1")]
    pub since_cluster_us: u64,
    /// The reason that the task is killed. If empty, the task is asked to stop instead and has `grace_ms` to do so.
    #[prost(string, tag = "2")]
    pub kill_reason: String,
    #[prost(uint64, tag = "3")]
    pub grace_ms: u64,
}

/// The agents to which new tasks of one type are assigned immediately, without waiting for the scheduler. This shortcut is used
/// only while no other task is waiting for those agents.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DirectRow {
    /// The term of the leader whose scheduler wrote this row. The row is valid only during that term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The scheduler has examined all tasks that were queued before this cluster time. Any that are still waiting cannot run on
    /// these agents, so new tasks may overtake them.
    #[prost(uint64, tag = "2")]
    pub seen_cluster_us: u64,
    /// If not 0, all tasks that started waiting at or before this cluster time are of this type and are interchangeable. An agent
    /// that reports a result then takes the one that has waited longest.
    #[prost(uint64, tag = "4")]
    pub alike_until_cluster_us: u64,
    /// The agents, in the scheduler's order of preference.
    #[prost(message, repeated, tag = "3")]
    pub agents: Vec<DirectAgent>,
}

/// Records that a task which runs despite a failed dependency waits for another task to stop. Added in machine version 15.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AwaitedStopRow {}
