//! Budgets and quotas: how much tasks may spend, and how fast.

use prost::Message;
use serde::Deserialize;

use super::{Amount, KeyCondition};
use crate::json;

/// Writes a budget's limits, whole. What is reserved and spent stays.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PutBudget {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    /// By unit, each at most once; money is in millionths.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::amounts")]
    pub limits: Vec<Amount>,
    /// The budget that it is a part of, "" for none; it stays as it was at first.
    #[prost(string, tag = "4")]
    pub parent: String,
    /// When it is exhausted, tasks wait and its owner is asked; else they fail.
    #[prost(bool, tag = "5")]
    pub asks: bool,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteBudget {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

/// The owner's answer to an exhausted budget's question.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AnswerBudget {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    /// Revision of the question; 0 for whichever is open.
    #[prost(uint64, tag = "3")]
    pub question: u64,
    /// Added to the limits. Without any, tasks that do not fit fail until the limits are written again.
    #[prost(message, repeated, tag = "4")]
    #[serde(deserialize_with = "json::amounts")]
    pub raise_by: Vec<Amount>,
}

/// Writes what a provider allows, whole; 0 is no bound.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PutQuota {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(uint64, tag = "3")]
    pub requests_per_minute: u64,
    #[prost(uint64, tag = "4")]
    pub tokens_per_minute: u64,
    #[prost(uint64, tag = "5")]
    pub concurrency: u64,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeleteQuota {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}

/// The attempt needs more than was reserved for it: `cost` on top, or nothing.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Spend {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    #[prost(string, tag = "3")]
    pub agent_id: String,
    #[prost(message, repeated, tag = "4")]
    #[serde(deserialize_with = "json::amounts")]
    pub cost: Vec<Amount>,
    #[prost(string, tag = "5")]
    pub idempotency_key: String,
    #[prost(bytes = "vec", tag = "6")]
    #[serde(deserialize_with = "json::hex")]
    pub body_hash: Vec<u8>,
}
