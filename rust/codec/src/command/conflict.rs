//! The command with which an operator resolves a conflict.

use prost::Message;
use serde::Deserialize;

use crate::json;

/// Chooses the winner of an open conflict on behalf of an operator.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ResolveConflict {
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The revision at which the conflict was recorded. Together with `position`, it forms the conflict's id.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint32, tag = "3")]
    pub position: u32,
    /// The 16-byte id of the task that wins.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::id")]
    pub winner: Vec<u8>,
    /// The action to take on the tasks that lose.
    #[prost(enumeration = "super::Loser", tag = "5")]
    #[serde(deserialize_with = "json::named::<super::Loser, _>")]
    pub loser: i32,
    /// Works like [`super::Retry::preview`].
    #[prost(string, optional, tag = "6")]
    pub preview: Option<String>,
}
