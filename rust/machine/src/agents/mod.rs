//! Agent registration and loss, bidding for tasks, and the questions and signals that tasks wait for.

pub(crate) mod agent;
pub(crate) mod bid_exclusions;
mod bids;
pub(crate) mod human_input;
mod mailbox;
pub(crate) mod negotiation;
pub(crate) mod signals;
