//! The rows of a map, which is a long list of awaited children with a single step. Added in machine version 15.

use prost::Message;

use super::AgentRow;
use crate::command::{Amount, Entry, StepId, TaskSpec};
use crate::id::TaskId;

/// The label of an agent that can replay a map. Any other would call each of its children anew.
pub const MAPS_LABEL: &str = "taskquorum.maps";

/// One *round* of a map: the time from the first page of its list until its last child has ended. A retry begins a new round.
///
/// The row is keyed by the parent's id and the revision of that first page, which also identifies the round.
#[derive(Clone, PartialEq, Message)]
pub struct MapRow {
    #[prost(message, optional, tag = "1")]
    pub step: Option<StepId>,
    /// The map's id, from which those of its children are derived. It stays the same in all rounds.
    #[prost(bytes = "vec", tag = "2")]
    pub map_id: Vec<u8>,
    /// The attempt that sends the list.
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
    /// The length of the list. The next four fields count its items by how far they have come.
    #[prost(uint32, tag = "4")]
    pub size: u32,
    #[prost(uint32, tag = "5")]
    pub stored: u32,
    #[prost(uint32, tag = "6")]
    pub started: u32,
    #[prost(uint32, tag = "7")]
    pub ended: u32,
    #[prost(uint32, tag = "8")]
    pub failed: u32,
    /// The position of the first page that is still stored.
    #[prost(uint32, tag = "9")]
    pub page: u32,
    /// The cluster time at which the round was given up, or 0. Its remaining pages are then deleted bit by bit.
    #[prost(uint64, tag = "10")]
    pub dropped_cluster_us: u64,
    /// The size of the pages that have been sent.
    #[prost(uint64, tag = "11")]
    pub bytes: u64,
}

impl MapRow {
    pub fn name(parent: TaskId, round: u64) -> Vec<u8> {
        [&parent.0[..], &round.to_be_bytes()].concat()
    }

    /// The reverse of [`MapRow::name`].
    pub fn parent_and_round(name: &[u8]) -> Option<(TaskId, u64)> {
        Some((TaskId(*name.first_chunk()?), u64::from_be_bytes(*name.last_chunk()?)))
    }

    /// Returns whether the whole list is stored, and its parent still waits for it.
    pub fn is_running(&self) -> bool {
        self.stored == self.size && self.dropped_cluster_us == 0
    }
}

/// Consecutive items of a map's list, stored under [`super::key::map_page`] until all of them have started.
#[derive(Clone, PartialEq, Message)]
pub struct MapPage {
    #[prost(message, repeated, tag = "1")]
    pub tasks: Vec<TaskSpec>,
    /// The effects that the children may repeat.
    #[prost(message, optional, tag = "2")]
    pub entry: Option<Entry>,
    /// The labels and task types of the agent that sent the list, whose version the children may have to keep.
    #[prost(message, optional, tag = "3")]
    pub agent: Option<AgentRow>,
    /// The map's first step. The children are kept for as long as it exists.
    #[prost(message, optional, tag = "4")]
    pub step: Option<StepId>,
}

/// Names the map to which a child belongs, and the last round that has started it.
#[derive(Clone, PartialEq, Message)]
pub struct MapMembership {
    #[prost(bytes = "vec", tag = "1")]
    pub map_id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub round: u64,
    /// The part of the child's own cost that it has added to its parent's `deleted_cost`, so that a total need not read it.
    #[prost(message, repeated, tag = "3")]
    pub passed_cost: Vec<Amount>,
}
