//! Users' sessions. A session is a named sequence of ordinary tasks, called turns, with one state and a list of items.
//!
//! Turns execute in order, through the mechanism that orders a schedule's runs ([`crate::admission::run_order`]). The state
//! and the items change when a turn completes, or through a client's update between turns.

mod client_updates;
mod deletion;
pub(crate) mod rows;
mod turns;
mod values;
