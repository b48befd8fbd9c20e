//! The resources that a task shares with others (claims, budget and quotas), and the rules for resolving conflicts over them.

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::{Amount, Negotiate};
use crate::json;

/// The shared resources that a task uses: the resources that it reads and writes, its budget and its quotas. This is absent if
/// the task uses none, so that such tasks have no overhead.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sharing {
    /// Patterns for the resources that the task reads. Names are arbitrary, `*` is a wildcard, and `state/<key>` refers to a key.
    #[prost(string, repeated, tag = "1")]
    pub reads: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub writes: Vec<String>,
    /// The task's conflict rule. If absent, the settings or the default for each kind of conflict apply.
    #[prost(message, optional, tag = "3")]
    #[serde(deserialize_with = "json::rule")]
    pub rule: Option<ConflictRule>,
    /// The budget that the task is charged to. Empty for none.
    #[prost(string, tag = "4")]
    pub budget: String,
    /// The quotas that the task may use, in order of preference. It takes the first one that has room.
    #[prost(string, repeated, tag = "5")]
    pub quotas: Vec<String>,
    /// The most that the task and its descendants may spend together, per unit. Empty for no limit.
    #[prost(message, repeated, tag = "6")]
    #[serde(deserialize_with = "json::amounts")]
    pub max_cost: Vec<Amount>,
    /// Whether the task keeps its claims between its attempts. If absent, the settings decide. Added in machine version 14.
    #[prost(bool, optional, tag = "7")]
    pub protects_claims: Option<bool>,
    #[prost(message, optional, tag = "30")]
    pub negotiate: Option<Negotiate>,
}

/// A rule that decides how a conflict is resolved.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ConflictRule {
    #[prost(enumeration = "ConflictPolicy", tag = "1")]
    pub policy: i32,
    /// Whether the oldest or the newest task wins under the `Custom` policy.
    #[prost(enumeration = "Prefer", tag = "2")]
    pub prefer: i32,
    /// What happens to the losing task under the `Custom`, `Priority` and `Timestamp` policies.
    #[prost(enumeration = "Loser", tag = "3")]
    pub loser: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ConflictPolicy {
    /// The task that came second waits, and nothing is undone.
    Wait = 0,
    /// The task with the higher priority wins, with ties broken as for `Timestamp`. The loser is requeued.
    Priority = 1,
    /// The task in the higher service class (a band of priorities) wins, then the one submitted earlier, then the one with the
    /// lower id. A retried task keeps its original submission time, so it cannot lose forever.
    Timestamp = 2,
    /// The task that came second is rejected.
    Reject = 3,
    /// The loser restarts from its last checkpoint after a backoff.
    RollbackRetry = 4,
    /// Agents bid for the task.
    Negotiate = 5,
    /// The rule's `prefer` and `loser` fields decide the outcome.
    Custom = 6,
}

impl ConflictPolicy {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Wait => "wait",
            Self::Priority => "priority",
            Self::Timestamp => "timestamp",
            Self::Reject => "reject",
            Self::RollbackRetry => "rollback_retry",
            Self::Negotiate => "negotiate",
            Self::Custom => "custom",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Prefer {
    Oldest = 0,
    Newest = 1,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Loser {
    Wait = 0,
    Cancel = 1,
    Rollback = 2,
}
