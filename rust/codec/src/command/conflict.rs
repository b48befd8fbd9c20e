//! Conflicts that an operator settles.

use prost::Message;
use serde::Deserialize;

use crate::json;

/// An operator says who goes on, where a conflict is still open.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ResolveConflict {
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The conflict's id: the revision and the position at which it was recorded.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(uint32, tag = "3")]
    pub position: u32,
    /// 16 bytes: the party that goes on.
    #[prost(bytes = "vec", tag = "4")]
    #[serde(deserialize_with = "json::id")]
    pub winner: Vec<u8>,
    /// What becomes of the others.
    #[prost(enumeration = "super::Loser", tag = "5")]
    #[serde(deserialize_with = "json::named::<super::Loser, _>")]
    pub loser: i32,
}
