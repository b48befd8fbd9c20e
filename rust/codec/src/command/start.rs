//! What a task asks for its start besides an agent with room for it.

use prost::Message;
use serde::Deserialize;

/// All of them must hold. An empty key or id is none.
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

/// The task starts only while fewer than `max` attempts of its tenant with this key are held by agents.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Concurrency {
    #[prost(string, tag = "1")]
    pub key: String,
    /// ≥ 1.
    #[prost(uint32, tag = "2")]
    pub max: u32,
}

/// Starts of its tenant with this key lie at least a minute / `per_minute` apart.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RateLimit {
    #[prost(string, tag = "1")]
    pub key: String,
    /// ≥ 1.
    #[prost(uint32, tag = "2")]
    pub per_minute: u32,
}

/// `size` tasks of one tenant with this id and size get their first agents in one command, or none does.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Gang {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(uint32, tag = "2")]
    pub size: u32,
}
