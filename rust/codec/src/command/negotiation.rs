//! Commands and options for tasks that agents bid for.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// Options that make agents bid for a task before it is assigned.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Negotiate {
    #[prost(enumeration = "Matter", tag = "1")]
    #[serde(deserialize_with = "json::named::<Matter, _>")]
    pub matter: i32,
    /// Time that agents have to bid, and that the submitter has to offer another deadline. 0 selects the default.
    #[prost(uint64, tag = "2")]
    pub round_ms: u64,
    #[prost(enumeration = "Unwanted", tag = "3")]
    #[serde(deserialize_with = "json::named::<Unwanted, _>")]
    pub unwanted: i32,
}

/// The subject of a negotiation, which determines how the best bid is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Matter {
    /// The cheapest bid that meets the deadline wins. If none does, the submitter may offer another deadline.
    Deadline = 0,
    /// The cheapest bid wins.
    Capability = 1,
    /// The bid that promises the earliest finish wins. This is used when other tasks are waiting to write the same resource.
    Writes = 2,
}

impl Matter {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Deadline => "deadline",
            Self::Capability => "capability",
            Self::Writes => "writes",
        }
    }
}

/// What happens to a task that receives no bids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Unwanted {
    /// The scheduler assigns the task normally.
    Queue = 0,
    Fail = 1,
}

impl Unwanted {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Fail => "fail",
        }
    }
}

/// An agent's responses to calls for bids. A bid that arrives too late is ignored.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PlaceBids {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    #[prost(uint64, tag = "2")]
    pub agent_epoch: u64,
    #[prost(message, repeated, tag = "3")]
    pub bids: Vec<Bid>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bid {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub round: u32,
    /// The price of the bid, in whatever unit the tenant's agents agree on.
    #[prost(uint64, tag = "3")]
    pub cost: u64,
    /// Time in milliseconds that the agent needs to start the task after it wins the bidding.
    #[prost(uint64, tag = "4")]
    pub start_ms: u64,
    /// The 90th percentile of the time that the agent expects the task to run.
    #[prost(uint64, tag = "5")]
    pub p90_ms: u64,
    /// How long the agent's bid remains valid, in milliseconds from now.
    #[prost(uint64, tag = "6")]
    pub valid_ms: u64,
    /// If not empty, the reason that the agent declines to bid or gives back a task that it was awarded.
    #[prost(string, tag = "7")]
    pub refusal: String,
    /// The fractional part of the price, in billionths. Ignored before machine version 11.
    #[prost(uint32, tag = "8")]
    pub cost_nanos: u32,
}

/// Sets a new deadline for a task under negotiation, and starts the next round of bidding.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OfferDeadline {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub deadline_wall_us: u64,
}
