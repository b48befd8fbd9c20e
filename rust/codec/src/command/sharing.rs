//! What a task shares with others: what it reads and writes, what it may spend, and what to do where tasks clash.

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::Negotiate;
use crate::json;

/// Absent for a task that shares nothing, which costs nothing then.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Sharing {
    /// Patterns over free resource names, `*` for any part; `state/<key>` names a key.
    #[prost(string, repeated, tag = "1")]
    pub reads: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub writes: Vec<String>,
    /// Absent: the default of each kind of conflict.
    #[prost(message, optional, tag = "3")]
    #[serde(deserialize_with = "json::rule")]
    pub rule: Option<ConflictRule>,
    /// The budget it spends from; empty for none.
    #[prost(string, tag = "4")]
    pub budget: String,
    /// Quotas of its tenant that it may draw on, the first with room is taken; empty for none.
    #[prost(string, repeated, tag = "5")]
    pub quotas: Vec<String>,
    #[prost(message, optional, tag = "30")]
    pub negotiate: Option<Negotiate>,
}

/// How a conflict is settled.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ConflictRule {
    #[prost(enumeration = "ConflictPolicy", tag = "1")]
    pub policy: i32,
    /// For `Custom`: who wins.
    #[prost(enumeration = "Prefer", tag = "2")]
    pub prefer: i32,
    /// For `Custom`, `Priority` and `Timestamp`: what becomes of the other.
    #[prost(enumeration = "Loser", tag = "3")]
    pub loser: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ConflictPolicy {
    /// The other goes first; nothing is undone.
    Wait = 0,
    /// The higher priority wins, then as `Timestamp`; the loser goes back to the queue.
    Priority = 1,
    /// The older wins: service class, first submit, id, all kept over retries, so that nobody starves.
    Timestamp = 2,
    /// Whoever comes second is refused.
    Reject = 3,
    /// The loser begins again at its last checkpoint, after a backoff.
    RollbackRetry = 4,
    /// Agents bid for it.
    Negotiate = 5,
    /// `prefer` and `loser` say it.
    Custom = 6,
}

impl ConflictPolicy {
    /// The name in the API.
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
