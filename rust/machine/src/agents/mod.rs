//! Agent registration and loss, and bidding for tasks.

pub(crate) mod agent;
mod awards;
pub(crate) mod bid_exclusions;
mod bids;
pub(crate) mod devices;
pub(crate) mod negotiation;
