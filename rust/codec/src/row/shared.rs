//! What clients and tasks share besides keys: rows below an empty tenant, behind the operator's documents.

use crate::command::DirectAgent;

/// The second byte of such a row's key. [`crate::document::DocumentKind`] has the numbers below 64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum SharedKind {
    /// tenant, id → [`super::LeaseRow`].
    Lease = 64,
    /// tenant, name → [`super::LockRow`].
    Lock = 65,
    /// tenant, id → [`super::BudgetRow`].
    Budget = 66,
    /// tenant, id → [`super::QuotaRow`].
    Quota = 67,
    /// tenant, task id → [`super::NegotiationRow`].
    Negotiation = 68,
    /// tenant, revision, position, both inverted → [`super::ConflictRow`].
    Conflict = 69,
    /// tenant, name → [`super::SignalRow`].
    Signal = 70,
    /// tenant, key, revision → [`super::KeyRow`] as it was written there, from when another took its place.
    KeyHistory = 71,
    /// tenant, name → the JSON text that came with the signal.
    SignalValue = 72,
    /// revision, inverted → [`super::AuditRow`].
    Audit = 73,
    /// what is waited for, as the machine names it → [`AdmissionBacklogRow`].
    AdmissionBacklog = 74,
    /// id of a task that has ended → [`DependentsRow`].
    Dependents = 75,
    /// task type → [`DirectRow`].
    Direct = 76,
    /// tenant, SHA-256 in hexadecimal → [`super::BlobRow`].
    Blob = 77,
    /// tenant → [`super::BlobUsageRow`].
    BlobUsage = 78,
}

impl SharedKind {
    pub const ALL: [SharedKind; 15] = [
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
    ];

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// Something is free for which more tasks wait than one command lets in: the next ones follow at once.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AdmissionBacklogRow {
    /// Cluster time since when.
    #[prost(uint64, tag = "1")]
    pub since_cluster_us: u64,
}

/// More tasks depend on one that has ended than one command tells: the others are told at once.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DependentsRow {
    /// Cluster time of the end.
    #[prost(uint64, tag = "1")]
    pub ended_cluster_us: u64,
    #[prost(uint64, tag = "2")]
    pub ended_revision: u64,
    /// The first who has not been told.
    #[prost(bytes = "vec", tag = "3")]
    pub next: Vec<u8>,
}

/// Agents that take tasks of a type as soon as they are ready, without a decision for each, as long as nobody waits.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DirectRow {
    /// Of the leader whose policy said so: it counts no longer than that one leads.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Tasks that have waited since before this cluster time cannot be taken by these agents.
    #[prost(uint64, tag = "2")]
    pub seen_cluster_us: u64,
    /// All that waits, and has since before or at this cluster time, are tasks of this type, and it makes no difference which of them
    /// is next: an agent that reports a result takes the one that has waited longest. 0 where that is not so.
    #[prost(uint64, tag = "4")]
    pub alike_until_cluster_us: u64,
    /// Whom the policy prefers first.
    #[prost(message, repeated, tag = "3")]
    pub agents: Vec<DirectAgent>,
}
