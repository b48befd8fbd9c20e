//! Blobs: what exists beside the log, who has it, and how many rows refer to it.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct BlobRow {
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// Part of its file's name: see [`crate::command::BlobId`].
    #[prost(uint64, tag = "2")]
    pub create_revision: u64,
    /// A majority of the voters, or the bucket, has had it: values may refer to it.
    #[prost(bool, tag = "3")]
    pub stored: bool,
    /// Raft ids that have reported its file, in order. One that is no member any more counts for nothing.
    #[prost(fixed64, repeated, tag = "4")]
    pub holders: Vec<u64>,
    #[prost(bool, tag = "5")]
    pub in_bucket: bool,
    /// Rows that refer to it, however often each does.
    #[prost(uint64, tag = "6")]
    pub references: u64,
    /// Cluster time at which it is deleted if nothing refers to it then.
    #[prost(uint64, tag = "7")]
    pub kept_until_cluster_us: u64,
}

/// What a tenant's blobs come to, those that are being uploaded included.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BlobUsageRow {
    #[prost(uint64, tag = "1")]
    pub blobs: u64,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}
