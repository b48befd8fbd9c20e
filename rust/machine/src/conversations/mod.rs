//! Users' sessions. A session is a named sequence of ordinary tasks, called turns, with one state and a list of items.
//!
//! A turn is a run in the sense of [`crate::admission::run_order`], which makes turns execute in order. Only the completion of a
//! turn changes the state and the items.

mod deletion;
pub(crate) mod rows;
mod turns;
mod values;
