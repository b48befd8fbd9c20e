//! Writes to the key-value store.

use prost::{Message, Oneof};
use serde::Deserialize;

use crate::json;

/// What must hold of a key before it is written.
#[derive(Clone, PartialEq, Oneof, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyCondition {
    /// `If-Match`: the key's revision.
    #[prost(uint64, tag = "10")]
    Revision(u64),
    /// `If-None-Match: *`: the key does not exist (the value is ignored).
    #[prost(bool, tag = "11")]
    Absent(bool),
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PutKey {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub key: String,
    /// JSON text.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// The key goes when this lease ends; "" for a key that stays.
    #[prost(string, tag = "4")]
    pub lease: String,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteKey {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub key: String,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}
