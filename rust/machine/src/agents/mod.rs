//! Agent registration and loss, and bidding for tasks.

pub(crate) mod agent;
pub(crate) mod bid_exclusions;
mod bids;
pub(crate) mod negotiation;
