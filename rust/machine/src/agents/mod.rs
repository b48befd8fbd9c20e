//! Agents: their registration and loss, how they bid for tasks, and what people are asked while a task waits.

pub(crate) mod agent;
mod bids;
mod human_input;
pub(crate) mod negotiation;
