//! Conditions for starting a task, in addition to an agent having room for it.

use prost::Message;
use serde::Deserialize;

/// The conditions that must all be met before a task starts. A rule with an empty key or id counts as absent.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StartRules {
    #[prost(message, optional, tag = "1")]
    pub concurrency: Option<Concurrency>,
    #[prost(message, optional, tag = "2")]
    pub rate_limit: Option<RateLimit>,
    #[prost(message, optional, tag = "3")]
    pub gang: Option<Gang>,
}

/// The task starts only while fewer than `max` of its tenant's attempts with this key are running.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Concurrency {
    #[prost(string, tag = "1")]
    pub key: String,
    /// Maximum number of concurrent attempts. Must be at least 1.
    #[prost(uint32, tag = "2")]
    pub max: u32,
}

/// Spaces out the starts of a tenant's tasks with this key by at least one minute divided by `per_minute`.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RateLimit {
    #[prost(string, tag = "1")]
    pub key: String,
    /// Maximum number of starts per minute. Must be at least 1.
    #[prost(uint32, tag = "2")]
    pub per_minute: u32,
}

/// A group of `size` tasks with the same tenant, id and size, whose first attempts are assigned all together or not at all.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Gang {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(uint32, tag = "2")]
    pub size: u32,
}
