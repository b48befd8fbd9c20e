//! Commands on locks. An owner acquires a lock, then renews and releases it with the token that it was granted.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// The holder or requester of a lock, identified either by a name that the client chooses or by a task's attempt.
#[derive(Clone, PartialEq, Eq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LockOwner {
    /// The owner's name. Empty if the owner is an attempt.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The 16-byte id of the owning task. Empty if the owner has a name.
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
    /// The request is queued in order of arrival, with priority 0.
    Fifo = 0,
    /// The request is queued ahead of all requests with a lower priority.
    Priority = 1,
}

/// Decides whether a lock request can take the lock from its current holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum LockPolicy {
    /// The holders keep the lock. A request that would cause a deadlock is rejected.
    Wait = 0,
    /// Wound-wait: the holders lose the lock if all of them are younger than the requester. Otherwise the requester waits.
    Wound = 1,
}

/// How long a task keeps a lock that one of its attempts acquired and did not release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum LockKeep {
    /// The lock is released when the attempt ends.
    Attempt = 0,
    /// The lock is also kept while the task is suspended between attempts.
    Waits = 1,
    /// The lock is also kept after a failed or lost attempt, if the task is retried automatically.
    Retries = 2,
    /// The attempt asked to keep the lock, but its task is configured to release everything while it waits. The lock is therefore
    /// released when the attempt ends.
    Declined = 3,
    /// The attempt asked for `Retries`, but its task releases everything while it waits. The lock is kept only after a failed or
    /// lost attempt. Added in machine version 15.
    RetriesOnly = 4,
}

/// Requests a lock. If the same owner asks again, it gets its existing grant or keeps its position in the queue.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AcquireLock {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, optional, tag = "3")]
    pub owner: Option<LockOwner>,
    /// The lock's time to live. An attempt may pass 0 to hold the lock until the attempt ends.
    #[prost(uint64, tag = "4")]
    pub ttl_ms: u64,
    /// How long the request stays in the queue. If 0, the request is rejected when the lock is not available.
    #[prost(uint64, tag = "5")]
    pub wait_ms: u64,
    /// If true, the lock can be held at the same time as other shared holders.
    #[prost(bool, tag = "6")]
    pub shared: bool,
    #[prost(enumeration = "LockOrder", tag = "7")]
    #[serde(deserialize_with = "json::named::<LockOrder, _>")]
    pub order: i32,
    /// The request's priority, from -10 to 10, if the lock owner is a named client. If the owner is a task, the task's own
    /// priority is used instead.
    #[prost(sint32, tag = "8")]
    pub priority: i32,
    #[prost(enumeration = "LockPolicy", tag = "9")]
    #[serde(deserialize_with = "json::named::<LockPolicy, _>")]
    pub policy: i32,
    /// Whether the task keeps the lock after the current attempt ends. This may be set only if the owner is a task and `ttl_ms`
    /// is 0.
    #[prost(enumeration = "LockKeep", tag = "10")]
    #[serde(deserialize_with = "json::named::<LockKeep, _>")]
    pub keep: i32,
    /// True if the task is doing nothing except waiting for this lock. The server may then stop its attempt to free the agent's
    /// slot, and run the task again when the lock is available.
    #[prost(bool, tag = "11")]
    pub yields: bool,
    /// With `yields`, the attempt may also be stopped for other ready work while the lock's holder is suspended, and not only to
    /// break a deadlock. Added in machine version 14, like the next field.
    #[prost(bool, tag = "12")]
    pub gives_way: bool,
    /// The named owners that cannot release their locks until this request is granted. Only the search for cycles uses them.
    #[prost(string, repeated, tag = "13")]
    pub enclosing_owners: Vec<String>,
}

/// Restarts the time to live of a held lock.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RenewLock {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub token: u64,
    /// Selects one of several shared holders that have the same token. Optional otherwise.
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
    /// Selects one of several shared holders that have the same token, as in [`RenewLock`].
    #[prost(message, optional, tag = "4")]
    pub owner: Option<LockOwner>,
    /// If true, the task is leaving the code that the lock protects only temporarily, for example to be suspended. The lock then
    /// stays reserved for the task, provided that it was acquired with the option to keep it.
    #[prost(bool, tag = "5")]
    pub keep: bool,
}

/// Withdraws the lock request made at revision `asked`, because its client has gone. Releases the lock if it was already granted.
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
