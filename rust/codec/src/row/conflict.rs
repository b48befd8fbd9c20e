//! The stored record of a conflict: its parties, its subject, the winner and the reason.

use prost::{Enumeration, Message};

use crate::command::{ConflictPolicy, ConflictRule};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ConflictKind {
    /// Tasks compete for the same resource, a budget or quota is exhausted, or lock owners are deadlocked.
    Resource = 0,
    /// The dependencies form a cycle, an input is produced by no task or by several, or a dependency ran again after its result
    /// was used.
    Dependency = 1,
    /// A deadline that will be missed or was missed.
    Timing = 2,
    /// A value has changed since a task read it, or a report came from an attempt that is no longer current.
    State = 3,
}

impl ConflictKind {
    pub const ALL: [ConflictKind; 4] = [Self::Resource, Self::Dependency, Self::Timing, Self::State];

    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Resource => "resource",
            Self::Dependency => "dependency",
            Self::Timing => "timing",
            Self::State => "state",
        }
    }

    /// Returns the policy that resolves this kind of conflict if no rule is configured.
    pub fn default_policy(self) -> ConflictPolicy {
        match self {
            Self::Resource => ConflictPolicy::Wait,
            Self::Dependency => ConflictPolicy::Reject,
            Self::Timing => ConflictPolicy::Priority,
            Self::State => ConflictPolicy::RollbackRetry,
        }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct ConflictRow {
    #[prost(enumeration = "ConflictKind", tag = "1")]
    pub kind: i32,
    /// The subject of the conflict, such as a resource name, `state/<key>`, `lock/<name>`, `budget/<id>` or `deadline`.
    #[prost(string, tag = "2")]
    pub subject: String,
    #[prost(message, repeated, tag = "3")]
    pub parties: Vec<ConflictParty>,
    #[prost(string, tag = "4")]
    pub expected: String,
    #[prost(string, tag = "5")]
    pub found: String,
    #[prost(message, optional, tag = "6")]
    pub rule: Option<ConflictRule>,
    /// The 1-based position of the winner in `parties`, or 0 if there is no winner.
    #[prost(uint32, tag = "7")]
    pub winner: u32,
    /// One sentence that explains how the conflict was resolved.
    #[prost(string, tag = "8")]
    pub why: String,
    /// Descriptions of the work that was undone, one per item.
    #[prost(string, repeated, tag = "9")]
    pub undone: Vec<String>,
    #[prost(uint64, tag = "10")]
    pub revision: u64,
    #[prost(uint64, tag = "11")]
    pub wall_us: u64,
    /// The revision at which an operator resolved the conflict, or 0 if no operator did.
    #[prost(uint64, tag = "12")]
    pub resolved_revision: u64,
    /// True while one party is still waiting for another. An operator can resolve an open conflict.
    #[prost(bool, tag = "13")]
    pub open: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ConflictParty {
    /// The party's 16-byte task id. Empty if the party is not a task.
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The name of the agent, lock owner or client.
    #[prost(string, tag = "3")]
    pub name: String,
}
