//! The stored audit record of an administrative request.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct AuditRow {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub by: String,
    #[prost(string, tag = "3")]
    pub action: String,
    #[prost(string, tag = "4")]
    pub subject: String,
    #[prost(string, tag = "5")]
    pub detail: String,
    #[prost(uint64, tag = "6")]
    pub wall_us: u64,
    #[prost(uint64, tag = "7")]
    pub revision: u64,
}
