//! The stored record of a negotiation: the invited agents, their bids, the award and the result.

use prost::Message;

use crate::command::Negotiate;

#[derive(Clone, PartialEq, Message)]
pub struct NegotiationRow {
    #[prost(message, optional, tag = "1")]
    pub terms: Option<Negotiate>,
    /// The contested resource. Empty if the negotiation is not about a resource.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// The number of the current round, starting at 1.
    #[prost(uint32, tag = "3")]
    pub round: u32,
    /// The cluster time at which the current phase of the negotiation times out. The phase is a round of bidding, the wait for a
    /// new deadline, or the wait for the winning agent. 0 once the task is assigned.
    #[prost(uint64, tag = "4")]
    pub until_cluster_us: u64,
    /// The agents that were invited to bid in the current round.
    #[prost(string, repeated, tag = "5")]
    pub called: Vec<String>,
    /// The bids of all rounds, in order of arrival.
    #[prost(message, repeated, tag = "6")]
    pub bids: Vec<BidRow>,
    /// True if no bid meets the deadline and the submitter has been asked to offer another one.
    #[prost(bool, tag = "7")]
    pub wants_offer: bool,
    /// The new deadlines that the submitter has offered during the negotiation.
    #[prost(uint64, repeated, tag = "8")]
    pub offers_wall_us: Vec<u64>,
    /// The 1-based position of the winning bid in `bids`, or 0 if there is none.
    #[prost(uint32, tag = "9")]
    pub awarded: u32,
    /// The reason that the winning bid was chosen, or that no bid was.
    #[prost(string, tag = "10")]
    pub why: String,
    #[prost(uint64, tag = "11")]
    pub opened_wall_us: u64,
    /// The wall time at which the negotiation ended, or 0 while it is in progress.
    #[prost(uint64, tag = "12")]
    pub ended_wall_us: u64,
    #[prost(uint64, tag = "13")]
    pub revision: u64,
    /// How long the winning agent's attempt ran, or 0 if unknown.
    #[prost(uint64, tag = "14")]
    pub ran_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct BidRow {
    #[prost(string, tag = "1")]
    pub agent_id: String,
    #[prost(uint64, tag = "2")]
    pub agent_epoch: u64,
    #[prost(uint32, tag = "3")]
    pub round: u32,
    #[prost(uint64, tag = "4")]
    pub cost: u64,
    #[prost(uint64, tag = "5")]
    pub start_ms: u64,
    #[prost(uint64, tag = "6")]
    pub p90_ms: u64,
    #[prost(uint64, tag = "7")]
    pub valid_until_cluster_us: u64,
    /// The reason that the agent declined to bid. Empty for a real bid.
    #[prost(string, tag = "8")]
    pub refusal: String,
    /// If this bid won but its agent did not get the task after all, the reason. Empty otherwise.
    #[prost(string, tag = "9")]
    pub forfeited: String,
    /// How reliably the agent had kept its earlier bids when it made this one, in basis points. The bid's cost and duration are
    /// scaled up if this is low.
    #[prost(uint32, tag = "10")]
    pub trust_bp: u32,
    /// The fractional part of `cost`, in billionths.
    #[prost(uint32, tag = "20")]
    pub cost_nanos: u32,
    /// True if the agent kept failing the tasks that it won. Such a bid wins only if there is no other.
    #[prost(bool, tag = "21")]
    pub is_outranked: bool,
}
