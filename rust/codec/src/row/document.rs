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
}
