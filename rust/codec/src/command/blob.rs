//! Commands on blobs. The log records that a blob exists and where its copies are, but never contains its bytes.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// Announces a blob upload. The blob counts toward the tenant's limits from now on. If it already exists, its expiry is extended.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BeginBlob {
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The blob's SHA-256 in lowercase hexadecimal.
    #[prost(string, tag = "2")]
    pub sha256: String,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// Identifies one instance of a blob. If the same bytes are uploaded again after deletion, they get a new id and a new file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BlobId {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub sha256: String,
    #[prost(uint64, tag = "3")]
    pub create_revision: u64,
}

/// Reports the state of a node's copy of a blob.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReportBlob {
    #[prost(message, optional, tag = "1")]
    pub id: Option<BlobId>,
    #[prost(fixed64, tag = "2")]
    pub raft_id: u64,
    #[prost(enumeration = "BlobCopy", tag = "3")]
    #[serde(deserialize_with = "json::named::<BlobCopy, _>")]
    pub copy: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum BlobCopy {
    /// The complete file has been synced to the node's disk.
    OnNode = 0,
    /// The node's file is missing or damaged.
    Missing = 1,
    /// The object storage bucket has confirmed that it stores the blob, so no node needs to keep a file.
    InBucket = 2,
    /// The object storage bucket has reported that it does not have the blob.
    NotInBucket = 3,
}

impl BlobCopy {
    pub fn name(self) -> &'static str {
        match self {
            Self::OnNode => "on_node",
            Self::Missing => "missing",
            Self::InBucket => "in_bucket",
            Self::NotInBucket => "not_in_bucket",
        }
    }
}

/// Deletes a blob that no stored value refers to, without waiting until it expires.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteBlob {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub sha256: String,
}
