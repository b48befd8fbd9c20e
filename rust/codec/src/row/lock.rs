//! The stored form of a held lock. A free lock has no row.

use prost::Message;

use crate::command::LockOwner;

#[derive(Clone, PartialEq, Message)]
pub struct LockRow {
    /// The lock's holders, normally one exclusive holder or several shared ones. A suspended task that keeps the lock can also be
    /// listed alongside its own descendants.
    #[prost(message, repeated, tag = "1")]
    pub holders: Vec<LockHold>,
    /// The waiting requests, in the order in which they will be granted.
    #[prost(message, repeated, tag = "2")]
    pub waiting: Vec<LockWait>,
    /// The revision at which the lock was last changed.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct LockHold {
    #[prost(message, optional, tag = "1")]
    pub owner: Option<LockOwner>,
    /// The fencing token, which is the revision of the grant and is therefore larger than any earlier token.
    #[prost(uint64, tag = "2")]
    pub token: u64,
    #[prost(bool, tag = "3")]
    pub shared: bool,
    #[prost(uint64, tag = "4")]
    pub ttl_ms: u64,
    /// The cluster time at which the hold expires unless it is renewed, or 0 if it lasts as long as the owner's attempt.
    #[prost(uint64, tag = "5")]
    pub expires_cluster_us: u64,
    /// The revision from which the owner's age is measured. An owner with a lower value is older, and can take the lock from
    /// younger owners under the `Wound` policy.
    #[prost(uint64, tag = "6")]
    pub since: u64,
    /// The revision of the owner's latest request for this lock.
    #[prost(uint64, tag = "7")]
    pub asked: u64,
    #[prost(uint64, tag = "8")]
    pub granted_wall_us: u64,
    #[prost(enumeration = "crate::command::LockKeep", tag = "9")]
    pub keep: i32,
    /// True if the lock is reserved for a task that is not currently running the code that it protects. The task's next request
    /// for the lock takes it over.
    #[prost(bool, tag = "10")]
    pub kept: bool,
    /// True if the task has held the lock continuously since an earlier attempt.
    #[prost(bool, tag = "11")]
    pub carried: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct LockWait {
    #[prost(message, optional, tag = "1")]
    pub owner: Option<LockOwner>,
    #[prost(bool, tag = "2")]
    pub shared: bool,
    #[prost(uint64, tag = "3")]
    pub ttl_ms: u64,
    /// The cluster time at which the request times out and leaves the queue.
    #[prost(uint64, tag = "4")]
    pub until_cluster_us: u64,
    #[prost(uint64, tag = "5")]
    pub since: u64,
    /// The revision of the owner's latest request, which identifies the waiting client when the wait ends.
    #[prost(uint64, tag = "6")]
    pub asked: u64,
    /// The revision of the owner's first request, which determines its position among waiters of the same priority.
    #[prost(uint64, tag = "7")]
    pub place: u64,
    #[prost(sint32, tag = "8")]
    pub priority: i32,
    #[prost(enumeration = "crate::command::LockKeep", tag = "9")]
    pub keep: i32,
    /// True if the waiting attempt may be revoked to free its slot. See [`crate::command::AcquireLock::yields`].
    #[prost(bool, tag = "10")]
    pub yields: bool,
    /// The ids of the waiting task's ancestors. If one of them keeps the lock while suspended, this task can still acquire it.
    #[prost(bytes = "vec", repeated, tag = "11")]
    pub ancestors: Vec<Vec<u8>>,
    /// See [`crate::command::AcquireLock::gives_way`].
    #[prost(bool, tag = "12")]
    pub gives_way: bool,
    /// See [`crate::command::AcquireLock::enclosing_owners`].
    #[prost(string, repeated, tag = "13")]
    pub enclosing_owners: Vec<String>,
    /// True if this entry keeps the place of the first task that waits without a slot. It has no request and never times out.
    #[prost(bool, tag = "14")]
    pub is_placeholder: bool,
}
