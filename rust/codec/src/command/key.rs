//! Commands that write to the key-value store.

use prost::{Message, Oneof};
use serde::Deserialize;

use crate::json;

/// A precondition that a key must meet for a write to succeed.
#[derive(Clone, PartialEq, Oneof, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyCondition {
    /// The key must have this revision (`If-Match`).
    #[prost(uint64, tag = "10")]
    Revision(u64),
    /// The key must not exist (`If-None-Match: *`). The boolean is ignored.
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
    /// The key's value, as JSON.
    #[prost(bytes = "vec", tag = "3")]
    #[serde(deserialize_with = "json::raw")]
    pub value: Vec<u8>,
    /// The id of a lease. The key is deleted when the lease ends. Empty for a permanent key.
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
