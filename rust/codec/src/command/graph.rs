//! Commands that add tasks to a graph while it runs.

use prost::Message;
use serde::Deserialize;

use super::agent::Complete;
use super::journal::EffectInDoubt;
use super::task::{Join, TaskSpec};
use crate::json;

/// Adds children to the task of a running attempt. Either all of them are added or none.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Expand {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// The epoch of the attempt that adds the children. The command is rejected if this is no longer the task's current attempt.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// The children, without a `parent_id`. A child with no labels, no deadline or a priority of 0 inherits the parent's.
    #[prost(message, repeated, tag = "4")]
    pub tasks: Vec<TaskSpec>,
    /// The new rule for how many children must complete for the parent to complete. If absent, the parent keeps its current rule,
    /// which is initially `all`.
    #[prost(message, optional, tag = "5")]
    pub join: Option<Join>,
    /// An idempotency key, scoped to the task's tenant. Empty for none.
    #[prost(string, tag = "6")]
    pub idempotency_key: String,
    /// A 16-byte hash of the request body. Reusing the idempotency key with a different hash is rejected.
    #[prost(bytes = "vec", tag = "7")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
    /// The task's own kept effects, which need a decision in the children. Added in machine version 15.
    #[prost(message, repeated, tag = "8")]
    pub effects_in_doubt: Vec<EffectInDoubt>,
}

/// Completes a planning task, which is a task whose result is a graph of further tasks. In the same atomic step, those tasks
/// become children of the planning task's parent.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// The report that the planning task has completed. It carries no result value, because the tasks in `tasks` are the result.
    #[prost(message, optional, tag = "1")]
    pub complete: Option<Complete>,
    /// The tasks to add to the planning task's parent, in the same form as in [`Expand`].
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<TaskSpec>,
    #[prost(message, optional, tag = "3")]
    pub join: Option<Join>,
}
