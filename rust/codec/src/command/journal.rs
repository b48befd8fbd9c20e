//! Types and commands for a task's journal, which is the recorded history of its steps, sleeps, child tasks and questions.

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::StepId;
use crate::json;

/// The kind of operation that an entry in a task's recorded history (its journal) represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum StepKind {
    /// No kind was given. A stored step has this value if an older SDK recorded it. In a command, this value leaves the stored
    /// step's kind unchanged.
    Unspecified = 0,
    Step = 1,
    Effect = 2,
    Sleep = 3,
    Child = 4,
    Question = 5,
    Signal = 6,
}

impl StepKind {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "",
            Self::Step => "step",
            Self::Effect => "effect",
            Self::Sleep => "sleep",
            Self::Child => "child",
            Self::Question => "question",
            Self::Signal => "signal",
        }
    }
}

/// Metadata about one recorded step of a task: its kind, when it was called, and the step that encloses it. Omitted fields leave
/// the stored values unchanged.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Entry {
    #[prost(enumeration = "StepKind", tag = "1")]
    #[serde(deserialize_with = "json::named::<StepKind, _>")]
    pub kind: i32,
    /// Steps are numbered in the order in which they finish. This is the number of the last finished step that the task's
    /// function had seen when it called this step, or 0 for none.
    #[prost(uint32, optional, tag = "2")]
    pub called_after: Option<u32>,
    /// The enclosing step, if this step was called from inside another step.
    #[prost(message, optional, tag = "3")]
    pub parent: Option<StepId>,
    /// JSON metadata that the SDK attaches to the step. The server stores it without interpreting it.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::raw")]
    pub notes: Vec<u8>,
    /// True if an earlier attempt may already have started a child for this call. The new child then treats the effects of
    /// earlier children as possibly done.
    #[prost(bool, tag = "5")]
    pub may_repeat: bool,
    /// The caller's effects that the new child may repeat, because a retry or fork has kept them.
    #[prost(message, repeated, tag = "6")]
    pub effects_in_doubt: Vec<EffectInDoubt>,
}

/// An effect that needs a decision in a new child and its descendants. An empty field matches every effect.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EffectInDoubt {
    #[prost(string, tag = "1")]
    pub name: String,
    /// A digest of the effect's key and inputs, which only the SDK interprets.
    #[prost(string, tag = "2")]
    pub digest: String,
}

/// A question for a person, or a wait for a signal. The fields have the same meaning as in [`super::Suspend`].
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Ask {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub prompt: String,
    #[prost(string, tag = "3")]
    pub signal: String,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::raw")]
    pub schema: Vec<u8>,
    #[prost(uint64, tag = "5")]
    pub deadline_wall_us: u64,
    #[prost(bytes = "vec", optional, tag = "6")]
    #[serde(deserialize_with = "json::present_raw")]
    pub otherwise: Option<Vec<u8>>,
}

/// A problem that may have made a task's result wrong, but did not stop the task.
#[derive(Clone, PartialEq, Eq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Warning {
    #[prost(string, tag = "1")]
    pub code: String,
    #[prost(string, tag = "2")]
    pub message: String,
}

/// Queues a signal for one task. If the task waits for this signal several times, only one of those waits receives it.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SignalTask {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The signal's value, as JSON.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// An idempotency key, which works as in [`super::Submit`].
    #[prost(string, tag = "4")]
    pub idempotency_key: String,
    #[prost(bytes = "vec", tag = "5")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
}

/// Creates a new task that continues from one step of an existing task. The new task gets a copy of the recorded steps that a
/// [`super::Retry`] from that step would keep. The existing task is unchanged.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Fork {
    /// The id of the original task.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    /// The id of the new task.
    #[prost(bytes = "vec", tag = "2")]
    #[serde(deserialize_with = "json::id")]
    pub fork_id: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub from_step: u32,
    /// JSON that the fork uses as its task data instead of the original's.
    #[prost(bytes = "vec", optional, tag = "4")]
    #[serde(deserialize_with = "json::present_raw")]
    pub payload: Option<Vec<u8>>,
    /// An idempotency key, which works as in [`super::Submit`].
    #[prost(string, tag = "5")]
    pub idempotency_key: String,
    #[prost(bytes = "vec", tag = "6")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
    #[prost(message, optional, tag = "7")]
    pub replacement: Option<Replacement>,
    /// Works like [`super::Retry::preview`].
    #[prost(string, optional, tag = "8")]
    pub preview: Option<String>,
}

/// A result for the step from which a retry or fork starts. The agent records it instead of calling the step's function.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Replacement {
    /// JSON with the result and the step's identity, which only the agent reads.
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// The generation that the task's steps must have after the command. The agent ignores the result in any other generation.
    #[prost(uint32, tag = "2")]
    pub generation: u32,
}

impl Replacement {
    /// The name under which the value is stored in the task's queue of signals.
    pub const SIGNAL: &str = "taskquorum.result";
}
