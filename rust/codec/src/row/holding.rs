//! The resource claims and concurrency key that a task keeps while it is suspended. Locks that it keeps are recorded in the lock
//! rows instead.

use prost::Message;

/// The resources that a task keeps while it is suspended. Absent for a task that has never been suspended, and before machine
/// version 7.
#[derive(Clone, PartialEq, Message)]
pub struct Holding {
    /// True if the task keeps its claims on the resources that it reads and writes, even while it is neither queued nor running.
    #[prost(bool, tag = "1")]
    pub claims: bool,
    /// True if the task counts toward the limit of its concurrency key even while it is not running.
    #[prost(bool, tag = "2")]
    pub key: bool,
    /// True if another task took over this task's resources while it was suspended. When this task resumes, it waits for them and
    /// does not preempt other tasks, whatever its conflict policy says.
    #[prost(bool, tag = "3")]
    pub displaced: bool,
    /// The agent that was running the task when it was suspended. Cleared at the next assignment.
    #[prost(string, tag = "4")]
    pub last_agent_id: String,
    /// The lock that the task is waiting for, if its attempt was stopped to free the agent's slot during that wait.
    #[prost(message, optional, tag = "5")]
    pub wanted_lock: Option<WantedLock>,
}

#[derive(Clone, PartialEq, Message)]
pub struct WantedLock {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bool, tag = "2")]
    pub shared: bool,
    /// With `priority`, the task's position in the lock's queue (see [`super::LockWait`]). 0 before machine version 14.
    #[prost(uint64, tag = "3")]
    pub place: u64,
    #[prost(sint32, tag = "4")]
    pub priority: i32,
    /// True if the attempt was stopped for other ready work, and false if it was stopped to break a deadlock.
    #[prost(bool, tag = "5")]
    pub gave_way: bool,
}
