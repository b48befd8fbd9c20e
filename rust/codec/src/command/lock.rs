//! Locks: asked for by an owner, renewed and released with the token of the grant.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// Who holds a lock or wants it: a name of the client's choice, or a task's attempt.
#[derive(Clone, PartialEq, Eq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LockOwner {
    /// Empty for an attempt.
    #[prost(string, tag = "1")]
    pub name: String,
    /// 16 bytes; empty for a name.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum LockOrder {
    /// Behind all that asked before, with priority 0.
    Fifo = 0,
    /// Before all of a lower priority.
    Priority = 1,
}

/// What becomes of those that hold the lock when it is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum LockPolicy {
    /// They keep it; whoever would close a circle of owners that wait for each other is refused.
    Wait = 0,
    /// Wound-wait: they lose it if all of them are younger than whoever asks, and are waited for otherwise.
    Wound = 1,
}

/// Asks for a lock. Again by the same owner it answers with what the owner has, and keeps its place in the queue.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AcquireLock {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, optional, tag = "3")]
    pub owner: Option<LockOwner>,
    /// 0, for attempts alone: as long as the attempt.
    #[prost(uint64, tag = "4")]
    pub ttl_ms: u64,
    /// How long the place in the queue is kept; 0 refuses instead of queueing.
    #[prost(uint64, tag = "5")]
    pub wait_ms: u64,
    /// Held together with others that share it.
    #[prost(bool, tag = "6")]
    pub shared: bool,
    #[prost(enumeration = "LockOrder", tag = "7")]
    #[serde(deserialize_with = "json::named::<LockOrder, _>")]
    pub order: i32,
    /// −10..=10, for an owner with a name; an attempt has its task's.
    #[prost(sint32, tag = "8")]
    pub priority: i32,
    #[prost(enumeration = "LockPolicy", tag = "9")]
    #[serde(deserialize_with = "json::named::<LockPolicy, _>")]
    pub policy: i32,
}

/// The holder has it for its whole time again.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RenewLock {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub token: u64,
    /// Tells holders apart that share the lock since the same revision; else it may be absent.
    #[prost(message, optional, tag = "4")]
    pub owner: Option<LockOwner>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReleaseLock {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub token: u64,
    /// As in [`RenewLock`].
    #[prost(message, optional, tag = "4")]
    pub owner: Option<LockOwner>,
}

/// Whoever asked at this revision has gone without an answer: its place, or the lock if it has it by now, is free.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LeaveLock {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub asked: u64,
}
