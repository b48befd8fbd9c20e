//! Blobs: their bytes stay out of the log, which says that they exist and where they are.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// A blob is about to be uploaded: it counts toward the tenant's limits from now on. One that exists is kept for longer.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BeginBlob {
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// Hexadecimal, in lower case.
    #[prost(string, tag = "2")]
    pub sha256: String,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// One life of a blob: the same bytes that are uploaded again after their deletion are another one, with another file.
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

/// A node says what became of its copy.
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
    /// The file is whole and synced on the node's disk.
    OnNode = 0,
    /// The node's file is gone or damaged.
    Missing = 1,
    /// The bucket has confirmed it: no node keeps a file.
    InBucket = 2,
}

impl BlobCopy {
    pub fn name(self) -> &'static str {
        match self {
            Self::OnNode => "on_node",
            Self::Missing => "missing",
            Self::InBucket => "in_bucket",
        }
    }
}
