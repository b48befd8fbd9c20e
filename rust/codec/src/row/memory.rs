//! A task's entries in the cluster's account of memory, from machine version 15 on.

use prost::Message;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MemoryEntries {
    #[prost(message, optional, tag = "1")]
    pub admission: Option<MemoryAdmission>,
    #[prost(message, optional, tag = "2")]
    pub wait: Option<MemoryWait>,
    /// True if, at the last decision, the task or an ancestor had a claim, a lock or a concurrency key. The backlog may be waiting
    /// for that.
    #[prost(bool, tag = "3")]
    pub is_holder: bool,
}

/// The children that a task has added although the nodes had used up their reserve.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MemoryAdmission {
    /// The revision of the first admission, which is the task's rank.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(uint64, tag = "2")]
    pub children_bytes: u64,
    #[prost(uint64, tag = "3")]
    pub last_cluster_us: u64,
}

/// A request for children that a node has refused.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MemoryWait {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The attempt that was refused.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(uint64, tag = "3")]
    pub children_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub since_cluster_us: u64,
}
