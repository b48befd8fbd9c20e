//! Commands that suspend a task until a person or a signal answers it, and that deliver those answers.

use prost::Message;
use serde::Deserialize;

use crate::json;

/// Ends a running attempt so that its task can wait for an answer without occupying an agent.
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
    /// The name under which the answer is stored. For a signal, this is the signal's name.
    #[prost(string, tag = "4")]
    pub name: String,
    /// The question to show to people. May be empty when waiting for a signal.
    #[prost(string, tag = "5")]
    pub prompt: String,
    /// The JSON schema against which the HTTP layer validates answers. If empty, any answer is accepted.
    #[prost(bytes = "vec", tag = "6")]
    #[serde(deserialize_with = "json::raw")]
    pub schema: Vec<u8>,
    /// The wall time at which an unanswered task fails or continues with `otherwise`. 0 means no deadline.
    #[prost(uint64, tag = "7")]
    pub deadline_wall_us: u64,
    /// The default answer to use when the deadline passes, as JSON.
    #[prost(bytes = "vec", optional, tag = "8")]
    #[serde(deserialize_with = "json::present_raw")]
    pub otherwise: Option<Vec<u8>>,
    /// The name of the signal that can answer the question. If empty, only people can answer.
    #[prost(string, tag = "9")]
    pub signal: String,
    /// A checkpoint to save, as in [`super::Progress`].
    #[prost(bytes = "vec", optional, tag = "10")]
    #[serde(deserialize_with = "json::optional_raw")]
    pub checkpoint: Option<Vec<u8>>,
    /// The cost of the attempt, as in [`super::Complete`].
    #[prost(message, repeated, tag = "11")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<super::Amount>,
}

/// Answers the question that a task is waiting on.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GiveInput {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// The task's epoch at the time when the answer was validated. The answer is rejected if the epoch has changed, because the
    /// task may be asking a different question by then.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// The answer, as JSON.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// The id of the question being answered, if the task recorded the question as a step. `epoch` is then ignored. 0 means the
    /// question that the task asked with a [`Suspend`] command.
    #[prost(uint32, tag = "4")]
    pub question: u32,
    /// True if the client did not specify a question and the HTTP layer chose this one.
    #[prost(bool, tag = "5")]
    pub is_unnamed: bool,
}

/// Sends a signal to every task of the tenant that is waiting for it now or starts waiting within a day.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SendSignal {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The signal's value, as JSON.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
}
