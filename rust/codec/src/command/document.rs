//! The operator's documents (tags 60–69 of [`super::Body`]): see [`crate::document`].

use prost::{Enumeration, Message};
use serde::Deserialize;

use super::{KeyCondition, Submit};
use crate::document::DocumentKind;
use crate::json;

/// Writes a document whole.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PutDocument {
    #[prost(enumeration = "DocumentKind", tag = "1")]
    #[serde(deserialize_with = "json::document_kind")]
    pub kind: i32,
    /// Templates and schedules belong to a tenant; all others have "".
    #[prost(string, tag = "2")]
    pub tenant: String,
    /// "" for the settings, of which there are one.
    #[prost(string, tag = "3")]
    pub name: String,
    /// A JSON object.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// Schedules: wall time of the next firing; 0 for none.
    #[prost(uint64, tag = "5")]
    pub next_wall_us: u64,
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

/// A schedule's due time has come: its task is submitted, and the next due time is set, together or not at all.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FireSchedule {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The schedule as the proposer read it; another one is not fired.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// The due time: only the one that is next fires, and so only once.
    #[prost(uint64, tag = "4")]
    pub due_wall_us: u64,
    /// The due time after it; 0 for none.
    #[prost(uint64, tag = "5")]
    pub next_wall_us: u64,
    #[prost(enumeration = "Overlap", tag = "6")]
    #[serde(deserialize_with = "json::named::<Overlap, _>")]
    pub overlap: i32,
    /// None for a due time that is passed over.
    #[prost(message, optional, tag = "7")]
    pub submit: Option<Submit>,
    /// Why the due time submits nothing, if its task could not be made or was refused. An older release passes over it.
    #[prost(string, tag = "8")]
    pub error: String,
}

/// What becomes of a firing while the task of the last one has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Overlap {
    /// There is none.
    Skip = 0,
    /// Its task waits for the last one's end.
    Queue = 1,
    /// The last one's task is cancelled, and the new one waits until it has stopped.
    Cancel = 2,
}
