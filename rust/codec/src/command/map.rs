//! The commands of a map, which is a long list of awaited children with a single step. Added in machine version 15.

use prost::Message;
use serde::Deserialize;

use super::{Entry, KeyRead, StepId, TaskSpec};
use crate::json;

/// Stores one page of a map's list. The last page records the step and creates the first children.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallMap {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(uint32, tag = "4")]
    pub generation: u32,
    #[prost(message, optional, tag = "5")]
    pub step: Option<StepId>,
    #[prost(message, optional, tag = "6")]
    pub entry: Option<Entry>,
    /// The length of the whole list.
    #[prost(uint32, tag = "7")]
    pub size: u32,
    /// The position of this page in the list.
    #[prost(uint32, tag = "8")]
    pub first: u32,
    /// The `id` of each is its *mark*, which identifies the item within the list in every attempt.
    #[prost(message, repeated, tag = "9")]
    pub tasks: Vec<TaskSpec>,
    /// The step of an earlier map of the task, whose children count for the items with the same marks.
    #[prost(message, optional, tag = "10")]
    pub continues: Option<StepId>,
    /// The keys that the attempt has read, as in [`super::RecordSteps`].
    #[prost(message, repeated, tag = "11")]
    #[serde(deserialize_with = "json::key_reads")]
    pub reads: Vec<KeyRead>,
    /// With the last page, the number of children for which the nodes have memory.
    #[prost(uint32, tag = "12")]
    pub room: u32,
}

/// Creates the next children of a map, as far as its window and its tenant's limits allow.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdvanceMap {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// See [`crate::row::MapRow`].
    #[prost(uint64, tag = "2")]
    pub round: u64,
    /// The number of children for which the nodes have memory.
    #[prost(uint32, tag = "3")]
    pub room: u32,
}
