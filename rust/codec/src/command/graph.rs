//! How a graph grows while it runs.

use prost::Message;
use serde::Deserialize;

use super::agent::Complete;
use super::task::{Join, TaskSpec};
use crate::json;

/// A running attempt adds children to its task. They are taken whole or not at all.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Expand {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// The attempt that adds them: it must still hold the task.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// Without a `parent_id`. A priority of 0, no labels and no deadline are the task's own.
    #[prost(message, repeated, tag = "4")]
    pub tasks: Vec<TaskSpec>,
    /// Absent: the one it has, `all` at first.
    #[prost(message, optional, tag = "5")]
    pub join: Option<Join>,
    /// Empty for none; of the task's tenant.
    #[prost(string, tag = "6")]
    pub idempotency_key: String,
    /// 16 bytes: hash of the request's body; the same key with another one is refused.
    #[prost(bytes = "vec", tag = "7")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
}

/// What a planning task comes to: it is completed and its graph is given to its parent, in one step.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// Without a result: the graph is the result.
    #[prost(message, optional, tag = "1")]
    pub complete: Option<Complete>,
    /// As in [`Expand`], of the planning task's parent.
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<TaskSpec>,
    #[prost(message, optional, tag = "3")]
    pub join: Option<Join>,
}
