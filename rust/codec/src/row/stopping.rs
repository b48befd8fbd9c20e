//! The stored form of an attempt that has been taken from its agent, but whose function may still be running there.

use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use super::{TaskRow, key};
use crate::id::TaskId;

/// The label of agents that confirm when a revoked attempt has stopped. Its value is the longest time to wait for that, in
/// milliseconds.
pub const STOP_LABEL: &str = "taskquorum.stop_ms";

/// An attempt that is still stopping. The row does not depend on the task's own row, which may change or be deleted meanwhile.
#[derive(Clone, PartialEq, Message)]
pub struct StoppingRow {
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The cluster time at which the attempt counts as stopped even without a confirmation.
    #[prost(uint64, tag = "3")]
    pub until_cluster_us: u64,
    /// The task's fields that name the agent and everything that the attempt occupies.
    #[prost(message, required, tag = "4")]
    pub occupant: TaskRow,
}

impl StoppingRow {
    /// The epoch of every `occupant`. The scheduler never revokes an attempt with this epoch.
    pub const OCCUPANT_EPOCH: u32 = u32::MAX;

    /// Returns the prefix of the names of one agent's rows.
    pub fn prefix(agent_id: &str) -> Vec<u8> {
        key::tenant_scoped(agent_id, "")
    }

    pub fn name(agent_id: &str, task_id: &[u8], epoch: u32) -> Vec<u8> {
        [&Self::prefix(agent_id), task_id, &epoch.to_be_bytes()].concat()
    }

    /// Returns the id that stands for this attempt in indexes and in the scheduler, where the task's next attempt uses the task's
    /// own id.
    pub fn alias(&self) -> TaskId {
        Self::swap_alias(TaskId::from_slice(&self.task_id).unwrap_or_default(), self.epoch)
    }

    /// Converts a task's id to the alias of its attempt with this epoch, or that alias back to the task's id.
    pub fn swap_alias(id: TaskId, epoch: u32) -> TaskId {
        TaskId((u128::from_be_bytes(id.0) ^ xxh3_128(&epoch.to_be_bytes())).to_be_bytes())
    }
}
