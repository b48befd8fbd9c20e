//! The command that keeps the cluster's account of the children that parents add while memory is short.

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::Amount;
use crate::json;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum MemoryDecision {
    /// The attempt may add its children. Those of a planning task count for its parent.
    Admit = 0,
    /// The attempt must wait. Its agent suspends the task, or asks again.
    Refuse = 1,
    /// The attempt must wait, and ends now without a failure. The task runs again at `until_cluster_us` at the latest.
    Suspend = 2,
    /// The task that was refused in this attempt and has been suspended since may ask again.
    Wake = 3,
}

/// Records what a node has decided about a request for children. It does nothing if the attempt has moved on. Added in machine
/// version 15.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccountMemory {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(enumeration = "MemoryDecision", tag = "3")]
    #[serde(deserialize_with = "json::named::<MemoryDecision, _>")]
    pub decision: i32,
    /// An estimate of the memory that the children need.
    #[prost(uint64, tag = "4")]
    pub children_bytes: u64,
    #[prost(uint64, tag = "5")]
    pub until_cluster_us: u64,
    /// With `Suspend`, what the attempt has cost.
    #[prost(message, repeated, tag = "6")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
}
