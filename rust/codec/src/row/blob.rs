//! Rows that describe blobs: their size, where their copies are, and how many rows refer to them.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct BlobRow {
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The revision at which the blob was created, which is part of its file name. See [`crate::command::BlobId`].
    #[prost(uint64, tag = "2")]
    pub create_revision: u64,
    /// True once the blob is stored on a majority of the voters or in the object storage bucket. Only then may values refer to
    /// it.
    #[prost(bool, tag = "3")]
    pub stored: bool,
    /// The sorted Raft ids of the nodes that have reported a copy. Ids of former members are ignored.
    #[prost(fixed64, repeated, tag = "4")]
    pub holders: Vec<u64>,
    #[prost(bool, tag = "5")]
    pub in_bucket: bool,
    /// Number of rows that refer to the blob. Several references within one row count once.
    #[prost(uint64, tag = "6")]
    pub references: u64,
    /// The cluster time at which the blob is deleted if nothing refers to it.
    #[prost(uint64, tag = "7")]
    pub kept_until_cluster_us: u64,
    /// Number of `references` that come from tasks that have ended.
    #[prost(uint64, tag = "8")]
    pub ended_references: u64,
}

/// The number and total size of a tenant's blobs, including those that are still being uploaded.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BlobUsageRow {
    #[prost(uint64, tag = "1")]
    pub blobs: u64,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

/// The number of one task's rows that refer to one blob. Stored under [`super::ValueKind::BlobUse`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BlobUseRow {
    #[prost(uint64, tag = "1")]
    pub references: u64,
}
