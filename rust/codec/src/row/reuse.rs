//! The rows with which equal tasks share one result. Added in machine version 15.

use prost::{Enumeration, Message};

use super::TaskRow;
use crate::command::Amount;

/// The part of a task's row that exists if the task or one of its ancestors was submitted with `reuse`.
#[derive(Clone, PartialEq, Message)]
pub struct Reuse {
    /// The task's own `reuse`. Empty if only an ancestor has one.
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(bytes = "vec", tag = "2")]
    pub data_digest: Vec<u8>,
    /// The digest that equal tasks share. Empty until the task's dependencies have ended.
    #[prost(bytes = "vec", tag = "3")]
    pub digest: Vec<u8>,
    /// For a hit, the id of its source.
    #[prost(bytes = "vec", tag = "4")]
    pub reused_from: Vec<u8>,
    #[prost(enumeration = "Disqualification", tag = "5")]
    pub disqualification: i32,
    /// The id of the task or descendant that has caused the disqualification.
    #[prost(bytes = "vec", tag = "6")]
    pub disqualified_by: Vec<u8>,
    /// True if the task neither takes another's result nor waits for one.
    #[prost(bool, tag = "7")]
    pub must_run: bool,
    /// What other tasks have paid for this result: the source of a hit, or else the completed descendants and their sources.
    #[prost(message, repeated, tag = "8")]
    pub indirect_cost: Vec<Amount>,
}

/// The reason that no other task may take a task's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Disqualification {
    Not = 0,
    Effect = 1,
    Question = 2,
    Signal = 3,
    /// It has used a key or a session, or has reached a budget's limit.
    SharedState = 4,
    /// It has claims or has asked for a lock.
    Claims = 5,
    ToleratedFailure = 6,
    ReplacedResult = 7,
    /// It has continued earlier work with other data.
    ChangedInputs = 8,
    /// It has returned although it was being cancelled.
    Cancelled = 9,
    /// The result of a descendant has been evicted.
    Evicted = 10,
    InputsTooLarge = 11,
    /// The results of its added children are too large to copy.
    ResultTooLarge = 12,
}

impl Disqualification {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Not => "",
            Self::Effect => "effect",
            Self::Question => "question",
            Self::Signal => "signal",
            Self::SharedState => "shared_state",
            Self::Claims => "claims",
            Self::ToleratedFailure => "tolerated_failure",
            Self::ReplacedResult => "replaced_result",
            Self::ChangedInputs => "changed_inputs",
            Self::Cancelled => "cancelled",
            Self::Evicted => "evicted",
            Self::InputsTooLarge => "inputs_too_large",
            Self::ResultTooLarge => "result_too_large",
        }
    }
}

/// The entry of the index from a digest to the task that computes or has its result. Stored under [`super::key::reuse`].
#[derive(Clone, PartialEq, Message)]
pub struct ReuseRow {
    #[prost(bytes = "vec", tag = "1")]
    pub task_id: Vec<u8>,
    #[prost(enumeration = "SourceState", tag = "2")]
    pub state: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum SourceState {
    /// The task is unfinished, and equal tasks wait for it.
    Leading = 0,
    Completed = 1,
    /// The task was disqualified while it led, so every task that has waited for it runs.
    Disqualified = 2,
}

/// The hits among the ended children of a task's maps.
#[derive(Clone, PartialEq, Message)]
pub struct Savings {
    #[prost(uint64, tag = "1")]
    pub hits: u64,
    #[prost(message, repeated, tag = "2")]
    pub cost: Vec<Amount>,
}

impl TaskRow {
    /// Returns the task's [`Reuse`] if it was itself submitted with `reuse`.
    #[inline]
    pub fn own_reuse(&self) -> Option<&Reuse> {
        self.reuse.as_deref().filter(|reuse| !reuse.version.is_empty())
    }

    /// Returns the task's [`Reuse`] if it has completed with the result of an equal task.
    #[inline]
    pub fn hit(&self) -> Option<&Reuse> {
        self.reuse.as_deref().filter(|reuse| !reuse.reused_from.is_empty())
    }
}
