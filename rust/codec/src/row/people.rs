//! What tasks have asked of people and signals.

use prost::Message;

/// Absent for a task that has never asked.
#[derive(Clone, PartialEq, Message)]
pub struct Dialogue {
    /// It waits for the answer.
    #[prost(message, optional, tag = "1")]
    pub question: Option<Question>,
    /// Epoch of the attempt that asked last: the same question again is answered 200.
    #[prost(uint32, tag = "2")]
    pub asked_epoch: u32,
    /// Answers so far, in [`super::ValueKind::Answers`].
    #[prost(uint32, tag = "3")]
    pub answers: u32,
    /// The newest signal of each name that it was told.
    #[prost(message, repeated, tag = "4")]
    pub heard: Vec<Heard>,
}

/// Its schema and the answer of last resort are rows of their own.
#[derive(Clone, PartialEq, Message)]
pub struct Question {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub prompt: String,
    #[prost(string, tag = "3")]
    pub signal: String,
    #[prost(uint64, tag = "4")]
    pub deadline_wall_us: u64,
    #[prost(uint64, tag = "5")]
    pub asked_wall_us: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Heard {
    #[prost(string, tag = "1")]
    pub signal: String,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// A signal that tasks may still wait for. Its value lies in a row of its own.
#[derive(Clone, PartialEq, Message)]
pub struct SignalRow {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(uint64, tag = "2")]
    pub sent_cluster_us: u64,
    /// More tasks wait for it than one command wakes.
    #[prost(bool, tag = "3")]
    pub waking: bool,
}
