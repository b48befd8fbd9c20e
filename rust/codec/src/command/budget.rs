//! Commands on budgets, which limit how much tasks may spend, and quotas, which limit how fast.

use prost::Message;
use serde::Deserialize;

use super::{Amount, KeyCondition};
use crate::json;

/// Creates a budget or replaces all of its limits. The reserved and spent amounts are kept.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PutBudget {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    /// The limit for each unit, with each unit listed at most once. Money is in millionths.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::amounts")]
    pub limits: Vec<Amount>,
    /// The id of the parent budget, or an empty string for none. It cannot be changed later.
    #[prost(string, tag = "4")]
    pub parent: String,
    /// Decides what happens when the budget is exhausted. If true, its tasks wait and its owner is asked to raise the limit. If
    /// false, the tasks fail.
    #[prost(bool, tag = "5")]
    pub asks: bool,
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
    /// Makes the budget renew. Added in machine version 11.
    #[prost(message, optional, tag = "6")]
    pub renewal: Option<Renewal>,
    /// The limits for automatic budgets. If this budget is `support`, a budget such as `support/42` is created with them on first
    /// use. Added in machine version 12.
    #[prost(message, repeated, tag = "7")]
    #[serde(deserialize_with = "json::amounts")]
    pub each: Vec<Amount>,
    /// Makes this budget and those below it record their spending by task type and model. Added in machine version 13.
    #[prost(bool, tag = "8")]
    pub split: bool,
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

/// The owner's answer to an exhausted budget's request for a higher limit.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AnswerBudget {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    /// Identifies which of the budget's requests for a higher limit is being answered, by the revision at which the request was
    /// made. 0 means whichever request is open.
    #[prost(uint64, tag = "3")]
    pub question: u64,
    /// Amounts to add to the budget's limits. An empty list declines the increase. Tasks that the budget cannot pay for then
    /// fail, until its limits are next changed.
    #[prost(message, repeated, tag = "4")]
    #[serde(deserialize_with = "json::amounts")]
    pub raise_by: Vec<Amount>,
}

/// Creates a quota or replaces all of its limits. A limit of 0 means unlimited.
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

/// Increases a running attempt's budget reservation by `cost`. Rejected as a whole if the budget has no room.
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

/// The period of a budget. The leader computes the times, because time zone rules may differ between the nodes.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Renewal {
    /// `day`, `week` or `month`.
    #[prost(string, tag = "1")]
    pub period: String,
    #[prost(string, tag = "2")]
    pub timezone: String,
    #[prost(uint64, tag = "3")]
    pub due_wall_us: u64,
}

/// Sets the spent amounts of a budget to zero, and keeps its limits and reservations. Added in machine version 11.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ResetBudget {
    #[prost(string, tag = "1")]
    pub tenant: String,
    #[prost(string, tag = "2")]
    pub id: String,
    /// For a renewal, the end of the new period. It is 0 for a manual reset, which leaves the period as it is.
    #[prost(uint64, tag = "3")]
    pub next_wall_us: u64,
    /// A renewal names the budget's revision here, so that two leaders cannot both apply it.
    #[prost(oneof = "KeyCondition", tags = "10, 11")]
    pub condition: Option<KeyCondition>,
}
