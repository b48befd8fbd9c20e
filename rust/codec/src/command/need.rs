//! Types that describe a task's requirements and an agent's capacity: capability levels, resource amounts and labels.

use prost::Message;
use serde::Deserialize;

use crate::json;

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Requirements {
    /// The required capabilities, sorted by dimension and without duplicates.
    #[prost(message, repeated, tag = "1")]
    #[serde(deserialize_with = "json::needs")]
    pub capabilities: Vec<CapabilityNeed>,
    /// The required resources, sorted by name and without duplicates. Always includes `slots`, which defaults to 1.
    #[prost(message, repeated, tag = "2")]
    #[serde(default = "json::one_slot", deserialize_with = "json::resources")]
    pub resources: Vec<Amount>,
    /// The labels that the agent must have, sorted by key. A value of `a|b` matches either `a` or `b`.
    #[prost(message, repeated, tag = "3")]
    #[serde(deserialize_with = "json::labels")]
    pub labels: Vec<Label>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CapabilityNeed {
    #[prost(string, tag = "1")]
    pub dimension: String,
    /// The minimum level that the agent must declare, in basis points. 0 makes the capability only a preference.
    #[prost(uint32, tag = "2")]
    pub min_bp: u32,
    /// The weight of this capability in the match score, in thousandths.
    #[prost(uint32, tag = "3")]
    pub weight_milli: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Amount {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub amount: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Label {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub value: String,
}
