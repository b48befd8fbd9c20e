//! Tasks that wait for people or signals, and what they are told.

use prost::Message;
use serde::Deserialize;

use crate::json;

/// A running attempt ends here: its task waits for an answer, and nothing is held for it meanwhile.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Suspend {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    /// What the answer is kept under; a signal's is the signal's name.
    #[prost(string, tag = "4")]
    pub name: String,
    /// For people; may be empty where a signal is waited for.
    #[prost(string, tag = "5")]
    pub prompt: String,
    /// JSON text that the edge checks answers against; empty for any answer.
    #[prost(bytes = "vec", tag = "6")]
    #[serde(deserialize_with = "json::raw")]
    pub schema: Vec<u8>,
    /// Wall time; 0 for none. Without an answer by then the task fails, or goes on with `otherwise`.
    #[prost(uint64, tag = "7")]
    pub deadline_wall_us: u64,
    /// JSON text.
    #[prost(bytes = "vec", optional, tag = "8")]
    #[serde(deserialize_with = "json::present_raw")]
    pub otherwise: Option<Vec<u8>>,
    /// Empty for none: then only people answer.
    #[prost(string, tag = "9")]
    pub signal: String,
    /// As in [`super::Progress`].
    #[prost(bytes = "vec", optional, tag = "10")]
    #[serde(deserialize_with = "json::optional_raw")]
    pub checkpoint: Option<Vec<u8>>,
    /// As in [`super::Complete`].
    #[prost(message, repeated, tag = "11")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<super::Amount>,
}

/// The answer that a task waits for.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GiveInput {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// The task's epoch when the answer was checked: a later question is another one.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// JSON text.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
}

/// Answers every task that waits for the signal, and those that will within a day.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SendSignal {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// JSON text.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
}
