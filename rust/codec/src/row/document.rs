//! The stored form of a configuration document.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct DocumentRow {
    /// The document's content, as a JSON object. See [`crate::document`].
    #[prost(bytes = "vec", tag = "1")]
    pub value: Vec<u8>,
    /// The revision at which an operator last changed the document. Firing a schedule does not change it.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint64, tag = "3")]
    pub create_revision: u64,
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// For a schedule, the wall time at which it next fires, or 0 for never. `last_wall_us` is when it last fired.
    #[prost(uint64, tag = "5")]
    pub next_wall_us: u64,
    #[prost(uint64, tag = "6")]
    pub last_wall_us: u64,
    /// For a schedule, the 16-byte id of the last task that it submitted. Empty for none.
    #[prost(bytes = "vec", tag = "7")]
    pub last_task_id: Vec<u8>,
    /// For a schedule, the error that prevented its last firing from submitting a task. Empty if there was none.
    #[prost(string, tag = "8")]
    pub last_error: String,
    /// True if the document is a schedule that has been paused. It then has no next due time.
    #[prost(bool, tag = "9")]
    pub paused: bool,
    /// The due times for which a schedule has yet to start a run, oldest first. Added in machine version 15, like the next fields.
    #[prost(uint64, repeated, tag = "10")]
    pub owed_wall_us: Vec<u64>,
    /// True while the owed runs wait for an unfinished one.
    #[prost(bool, tag = "11")]
    pub awaits_run: bool,
    /// Number of due times that got no run.
    #[prost(uint64, tag = "12")]
    pub dropped: u64,
    /// The ids of a schedule's latest tasks, newest first.
    #[prost(bytes = "vec", repeated, tag = "13")]
    pub recent_task_ids: Vec<Vec<u8>>,
}

impl DocumentRow {
    /// Returns the wall time from which a schedule must be fired, or 0 for never.
    pub fn due_wall_us(&self) -> u64 {
        self.owed_wall_us.first().copied().filter(|_| !self.awaits_run).unwrap_or(self.next_wall_us)
    }
}
