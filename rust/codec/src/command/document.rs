//! Commands on configuration documents (tags 60–69 of [`super::Body`]). See [`crate::document`].

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::{KeyCondition, Submit};
use crate::document::DocumentKind;
use crate::json;

/// Creates or replaces a document.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PutDocument {
    #[prost(enumeration = "DocumentKind", tag = "1")]
    #[serde(deserialize_with = "json::document_kind")]
    pub kind: i32,
    /// The tenant of a template or schedule. Empty for all other kinds of document.
    #[prost(string, tag = "2")]
    pub tenant: String,
    /// The document's name. Empty for the settings, because there is only one settings document.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The document's content, as a JSON object.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// For a schedule, the wall time at which it next fires, or 0 for never.
    #[prost(uint64, tag = "5")]
    pub next_wall_us: u64,
    /// Pauses or resumes a schedule. `None` leaves it as it is.
    #[prost(bool, optional, tag = "6")]
    pub paused: Option<bool>,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteDocument {
    #[prost(enumeration = "DocumentKind", tag = "1")]
    #[serde(deserialize_with = "json::document_kind")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub tenant: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

/// Fires a schedule that is due. Submits its task and sets its next due time atomically.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FireSchedule {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The revision of the schedule that the proposer read. The command is rejected if the schedule has changed.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// The scheduled time for which this command submits the task. It must equal the schedule's next due time, which prevents the
    /// same run from being submitted twice.
    #[prost(uint64, tag = "4")]
    pub due_wall_us: u64,
    /// The time at which the schedule is due again after this run, or 0 if it never is.
    #[prost(uint64, tag = "5")]
    pub next_wall_us: u64,
    #[prost(enumeration = "Overlap", tag = "6")]
    #[serde(deserialize_with = "json::named::<Overlap, _>")]
    pub overlap: i32,
    /// The task to submit, or `None` if this run of the schedule is skipped.
    #[prost(message, optional, tag = "7")]
    pub submit: Option<Submit>,
    /// The reason that nothing is submitted, if the task could not be built or was rejected. Older releases ignore this field.
    #[prost(string, tag = "8")]
    pub error: String,
    /// True for an extra run that an operator has requested. It can have any `due_wall_us`, and does not move the next due time.
    #[prost(bool, tag = "9")]
    pub is_extra: bool,
    /// Number of due times that get no run. Added in machine version 15, like the next two fields.
    #[prost(uint64, tag = "10")]
    pub dropped: u64,
    /// With [`Overlap::Owe`], the due times that the schedule now owes, oldest first. `submit` is the run of the first one.
    #[prost(uint64, repeated, tag = "11")]
    pub owed_wall_us: Vec<u64>,
    /// With [`Overlap::Owe`], the first owed time that the proposer read, or 0. The command is rejected if that has changed.
    #[prost(uint64, tag = "12")]
    pub first_owed_wall_us: u64,
    /// Works like [`super::Retry::preview`].
    #[prost(string, optional, tag = "13")]
    pub preview: Option<String>,
}

/// What a schedule does when it is due while its previous task has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Overlap {
    /// No new task is submitted.
    Skip = 0,
    /// The new task waits until the previous one has ended.
    Queue = 1,
    /// The previous task is cancelled, and the new one waits until it has stopped.
    Cancel = 2,
    /// The new task is submitted when the previous one has ended. Added in machine version 15.
    Owe = 3,
}
