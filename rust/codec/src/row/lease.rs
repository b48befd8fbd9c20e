//! The stored form of a lease. The keys attached to a lease are deleted when it ends.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct LeaseRow {
    #[prost(uint64, tag = "1")]
    pub ttl_ms: u64,
    /// The cluster time at which the lease expires unless it is renewed.
    #[prost(uint64, tag = "2")]
    pub expires_cluster_us: u64,
    /// The revision at which the lease was last changed.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    #[prost(uint64, tag = "4")]
    pub create_revision: u64,
    /// True if the lease has ended but had too many keys for one command, so that some remain to be deleted.
    #[prost(bool, tag = "5")]
    pub ending: bool,
}
