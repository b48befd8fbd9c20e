//! Commands that register, remove and drain agents, and the reports that agents send about their tasks.

use prost::Message;
use serde::Deserialize;

use super::RetryPolicy;
use super::need::{Amount, Label};
use crate::json;

/// Registers an agent. Registering again gives it a new `agent_epoch` and takes back all of its tasks.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegisterAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    /// The id of the cluster node that the agent is likely to fail together with, for example because they share a machine.
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// The agent's level in each capability, in basis points, sorted by name.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::amounts")]
    pub capabilities: Vec<Amount>,
    /// The agent's resources, sorted by name. Always includes `slots`.
    #[prost(message, repeated, tag = "4")]
    #[serde(default = "json::one_slot", deserialize_with = "json::resources")]
    pub resources: Vec<Amount>,
    #[prost(message, repeated, tag = "5")]
    #[serde(deserialize_with = "json::labels")]
    pub labels: Vec<Label>,
    /// The task types that the agent accepts. An empty list accepts all types.
    #[prost(string, repeated, tag = "6")]
    pub task_types: Vec<String>,
    #[prost(string, tag = "7")]
    pub version: String,
    /// The node through which the agent registered.
    #[prost(string, tag = "8")]
    pub via_node_id: String,
    /// Number of extra tasks (0 or 1) that the agent accepts while all its slots are busy. It starts such a task as soon as a
    /// slot is free, without asking the server.
    #[prost(uint32, tag = "100")]
    pub prefetch: u32,
    /// 16 random bytes that identify the agent's process and are regenerated after a fork. Empty if the agent does not send them.
    #[prost(bytes = "vec", tag = "101")]
    #[serde(deserialize_with = "json::hex")]
    pub process: Vec<u8>,
    /// 16 random bytes that identify this registration across retries. Empty if the agent does not send them.
    #[prost(bytes = "vec", tag = "102")]
    #[serde(deserialize_with = "json::hex")]
    pub request: Vec<u8>,
    #[prost(message, repeated, tag = "103")]
    pub defaults: Vec<TypeDefaults>,
}

/// The settings that an agent gives to the tasks of one type, unless they have their own.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TypeDefaults {
    #[prost(string, tag = "1")]
    pub task_type: String,
    #[prost(message, optional, tag = "2")]
    pub retry: Option<RetryPolicy>,
    /// The time limit of one attempt, or 0 for none.
    #[prost(uint64, tag = "3")]
    pub run_ms: u64,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LeaveAgent {
    #[prost(string, tag = "1")]
    pub agent_id: String,
}

/// Discards the statistics that the scheduler has learned about an agent.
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
    /// True to start draining the agent, false to stop.
    #[prost(bool, tag = "2")]
    pub drain: bool,
    /// True if the drain also holds for later processes with this id. Added in machine version 15.
    #[prost(bool, tag = "3")]
    pub is_lasting: bool,
}

/// Takes a node's agents out of service until the drain is cancelled.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DrainNode {
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// True to start draining the node, false to stop.
    #[prost(bool, tag = "2")]
    pub drain: bool,
    /// Milliseconds of cluster time after which tasks that are still running on the node's agents are requeued.
    #[prost(uint64, tag = "3")]
    pub deadline_ms: u64,
}

/// Reports that the agent has picked up its assignment, which changes the task from assigned to running.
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
    /// The task's progress in basis points. If absent, the progress is unchanged.
    #[prost(uint32, optional, tag = "4")]
    pub progress_bp: Option<u32>,
    #[prost(string, tag = "5")]
    pub message: String,
    /// The checkpoint from which the next attempt starts, as JSON. If absent, the previous checkpoint is kept.
    #[prost(bytes = "vec", optional, tag = "6")]
    #[serde(deserialize_with = "json::optional_raw")]
    pub checkpoint: Option<Vec<u8>>,
    #[prost(message, repeated, tag = "7")]
    pub log: Vec<LogLine>,
    /// The sequence number of this progress report within the attempt, starting at 1, or 0 if the agent does not number its
    /// reports. A numbered report is ignored unless its number is higher than that of the previous report.
    #[prost(uint64, tag = "8")]
    pub sequence: u64,
    /// The keys that the attempt had read when it saved `checkpoint`. Ignored before machine version 11.
    #[prost(message, repeated, tag = "9")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
    /// If present, the agent has yet to call the task's function, and `run_ms` counts from this many milliseconds after the
    /// report. It needs machine version 15.
    #[prost(uint64, optional, tag = "10")]
    pub starts_in_ms: Option<u64>,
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
    /// The task's result, as JSON.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(default = "json::null", deserialize_with = "json::raw")]
    pub result: Vec<u8>,
    #[prost(message, repeated, tag = "5")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
    #[prost(uint32, optional, tag = "6")]
    pub quality_bp: Option<u32>,
    /// The keys that the attempt read, with their revisions. The result is stale if any of them has changed.
    #[prost(message, repeated, tag = "20")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
    /// A turn's changes to its session. Added in machine version 12.
    #[prost(message, optional, boxed, tag = "21")]
    pub session: Option<Box<super::ConversationUpdate>>,
}

/// A key that an attempt read, and the revision that it saw.
#[derive(Clone, PartialEq, Message)]
pub struct KeyRead {
    #[prost(string, tag = "1")]
    pub key: String,
    /// The key's revision, or 0 if the key did not exist.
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
    /// True if the server has refused the plan that the attempt returned. Added in machine version 14, like `needs_new_plan`.
    #[prost(bool, tag = "9")]
    pub refuses_plan: bool,
    /// True if the fault is in the plan itself, so that returning it again would not help.
    #[prost(bool, tag = "10")]
    pub needs_new_plan: bool,
}

/// Confirms that the function of a revoked attempt is no longer running on its agent.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConfirmStop {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
}
