//! The stored form of the claims that a task has lost while its steps or checkpoint still rest on them.

use prost::Message;

/// The row exists until the task has its claims again, starts from the beginning or is deleted. Added in machine version 14.
#[derive(Clone, PartialEq, Message)]
pub struct LostClaimsRow {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(bytes = "vec", tag = "2")]
    pub parent_id: Vec<u8>,
    /// The task's `reads` and `writes`, for as long as it is certain that no other task has written one of them.
    #[prost(string, repeated, tag = "3")]
    pub untouched: Vec<String>,
    /// The first task that has started with a write claim on `resource` since the loss. Empty if none is known.
    #[prost(bytes = "vec", tag = "4")]
    pub writer_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub resource: String,
    /// True if a retry or fork from a step has chosen the steps that the task keeps.
    #[prost(bool, tag = "6")]
    pub is_accepted: bool,
}
