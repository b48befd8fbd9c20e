//! Agents: that they come, go and are drained, and what they report of the assignments they hold.

use prost::Message;
use serde::Deserialize;

use super::need::{Amount, Label};
use crate::json;

/// Registers an agent, or registers it again under a new `agent_epoch` (which keeps nothing).
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegisterAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    /// The node whose failure domain the agent shares.
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// Sorted by name: dimension → level in basis points.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::amounts")]
    pub capabilities: Vec<Amount>,
    /// Sorted by name; `slots` is always there.
    #[prost(message, repeated, tag = "4")]
    #[serde(default = "json::one_slot", deserialize_with = "json::resources")]
    pub resources: Vec<Amount>,
    #[prost(message, repeated, tag = "5")]
    #[serde(deserialize_with = "json::labels")]
    pub labels: Vec<Label>,
    /// Empty: any type.
    #[prost(string, repeated, tag = "6")]
    pub task_types: Vec<String>,
    #[prost(string, tag = "7")]
    pub version: String,
    /// The address the agent registered through.
    #[prost(string, tag = "8")]
    pub via_node_id: String,
    /// Tasks that it can keep beyond its room and begin by itself: 0, or 1.
    #[prost(uint32, tag = "100")]
    pub prefetch: u32,
    /// 16 random bytes of the agent's process, drawn anew after a fork; empty for an agent that does not say.
    #[prost(bytes = "vec", tag = "101")]
    #[serde(deserialize_with = "json::hex")]
    pub process: Vec<u8>,
    /// 16 random bytes of this registration, the same in its repeats; empty for an agent that does not say.
    #[prost(bytes = "vec", tag = "102")]
    #[serde(deserialize_with = "json::hex")]
    pub request: Vec<u8>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LeaveAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
}

/// What the policy has learned of the agent counts for nothing from here on.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ResetAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DrainAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    /// False ends the drain.
    #[prost(bool, tag = "2")]
    pub drain: bool,
}

/// Takes the agents of a node out of service until the drain is ended.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DrainNode {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// False ends the drain.
    #[prost(bool, tag = "2")]
    pub drain: bool,
    /// From now, in cluster time: what still runs then goes back to the queue.
    #[prost(uint64, tag = "3")]
    pub deadline_ms: u64,
}

/// The agent holds the assignment: assigned → running.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Start {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Progress {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// Basis points; absent leaves it.
    #[prost(uint32, optional, tag = "4")]
    pub progress_bp: Option<u32>,
    #[prost(string, tag = "5")]
    pub message: String,
    /// JSON text that the next attempt starts from; absent leaves the last one.
    #[prost(bytes = "vec", optional, tag = "6")]
    #[serde(deserialize_with = "json::optional_raw")]
    pub checkpoint: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "7")]
    pub log: Vec<LogLine>,
    /// Position among the attempt's reports, from 1: one that is not newer than the last is passed over. 0 for an agent that
    /// does not count them.
    #[prost(uint64, tag = "8")]
    pub sequence: u64,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogLine {
    #[prost(uint64, tag = "1")]
    pub wall_us: u64,
    #[prost(string, tag = "2")]
    pub level: String,
    #[prost(string, tag = "3")]
    pub text: String,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Complete {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// JSON text.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(default = "json::null", deserialize_with = "json::raw")]
    pub result: Vec<u8>,
    #[prost(message, repeated, tag = "5")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
    #[prost(uint32, optional, tag = "6")]
    pub quality_bp: Option<u32>,
    /// Keys that the attempt read, as it found them: the result rests on them.
    #[prost(message, repeated, tag = "20")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
}

/// A key as an attempt read it.
#[derive(Clone, PartialEq, Message)]
pub struct KeyRead {
    #[prost(string, tag = "1")]
    pub key: String,
    /// 0: it did not exist.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Fail {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(string, tag = "4")]
    pub code: String,
    #[prost(string, tag = "5")]
    pub message: String,
    #[prost(bool, tag = "6")]
    pub retryable: bool,
    #[prost(uint64, optional, tag = "7")]
    pub retry_after_ms: Option<u64>,
    #[prost(message, repeated, tag = "8")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
}
