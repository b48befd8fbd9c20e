//! How one entry is applied: each command computes its changes on the side, against memory and stored rows, and they reach both
//! only if every invariant holds.

pub(crate) mod apply_context;
pub(crate) mod batch;
pub(crate) mod decoded;
mod effects;
mod event;
mod execute;
mod expire;
pub(crate) mod hash;
mod idempotency;
mod invariant;
pub mod limits;
pub(crate) mod load;
pub(crate) mod machine;
mod read;
pub(crate) mod seed;
pub(crate) mod session;
pub(crate) mod signal;
mod sorted;
pub(crate) mod state_context;
pub(crate) mod timers;
pub(crate) mod version;
mod view;
