//! Tasks that agents bid for.

use prost::{Enumeration, Message};
use serde::Deserialize;

use crate::json;

/// The task is put out to bid before it is assigned.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Negotiate {
    #[prost(enumeration = "Matter", tag = "1")]
    #[serde(deserialize_with = "json::named::<Matter, _>")]
    pub matter: i32,
    /// How long agents have to answer a call, and the submitter to offer another deadline; 0 for the default.
    #[prost(uint64, tag = "2")]
    pub round_ms: u64,
    #[prost(enumeration = "Unwanted", tag = "3")]
    #[serde(deserialize_with = "json::named::<Unwanted, _>")]
    pub unwanted: i32,
}

/// What is negotiated: it decides which bid is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Matter {
    /// The cheapest bid that keeps the deadline; if none does, the submitter may offer another one.
    Deadline = 0,
    /// The cheapest bid.
    Capability = 1,
    /// The bid that ends first: others wait to write the same.
    Writes = 2,
}

impl Matter {
    /// The name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Deadline => "deadline",
            Self::Capability => "capability",
            Self::Writes => "writes",
        }
    }
}

/// What becomes of a task that nobody bids for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum Unwanted {
    /// The policy assigns it like any other.
    Queue = 0,
    Fail = 1,
}

impl Unwanted {
    /// The name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Fail => "fail",
        }
    }
}

/// An agent's answers to calls. One that comes too late is passed over.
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
    /// In whatever unit the agents of a tenant agree on.
    #[prost(uint64, tag = "3")]
    pub cost: u64,
    /// From the award until it can start.
    #[prost(uint64, tag = "4")]
    pub start_ms: u64,
    /// From its start until it has ended, in nine of ten cases.
    #[prost(uint64, tag = "5")]
    pub p90_ms: u64,
    /// From now; afterwards the agent is bound to nothing.
    #[prost(uint64, tag = "6")]
    pub valid_ms: u64,
    /// Not empty: the agent does not want the task, or no longer wants what it was awarded.
    #[prost(string, tag = "7")]
    pub refusal: String,
}

/// The submitter offers another deadline: the next round begins.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OfferDeadline {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(deserialize_with = "json::id")]
    pub task_id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub deadline_wall_us: u64,
}
