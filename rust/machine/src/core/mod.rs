//! The core of applying a log entry. Each command stages its changes, which reach memory and the store only if every invariant
//! holds.

pub(crate) mod agent_edits;
pub(crate) mod apply_context;
pub(crate) mod batch;
mod commit;
pub(crate) mod decoded;
mod effects;
pub(crate) mod effort;
pub(crate) mod event;
mod event_rows;
mod execute;
mod expire;
pub(crate) mod forgotten;
mod groups;
pub(crate) mod hash;
mod idempotency;
mod indexes;
mod invariant;
pub mod limits;
pub(crate) mod load;
pub(crate) mod machine;
mod pending;
mod read;
pub(crate) mod seed;
pub(crate) mod session;
pub(crate) mod signal;
mod sorted;
pub(crate) mod state_context;
pub(crate) mod task_edits;
pub(crate) mod task_kind;
pub(crate) mod timers;
pub(crate) mod usage;
pub(crate) mod values;
pub(crate) mod version;
mod view;
