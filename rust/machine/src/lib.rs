//! The replicated state of taskquorum: `apply(command) -> outcome + changes + signals`.
//!
//! What always holds:
//! * the same entries in the same order give the same rows, byte for byte, on every node: no
//!   clock, no randomness but the entry's seed, no float, no map with a random order;
//! * a command is applied whole or not at all: its changes are computed on the side ([`core`]),
//!   the invariants are checked, and only then do they reach the state;
//! * what can still change is in memory and in the store; what has ended is in the store alone.
//!
//! The crate performs no I/O: rows are read through [`codec::row::StateRead`] and written by the
//! caller from [`Applied::changes`], or those of a [`Batch`] of entries.

mod admission;
mod agents;
mod blobs;
mod cluster;
mod core;
mod state;
mod steps;
mod tasks;

pub use crate::core::batch::{Applied, Batch};
pub use crate::core::decoded::RowRef;
pub use crate::core::hash::HashSum;
pub use crate::core::limits;
pub use crate::core::load::{LoadError, LoadPath};
pub use crate::core::machine::Machine;
pub use crate::core::seed::{SEED_INDEX, SEED_REVISION_GAP, SEED_TERM};
pub use crate::core::session::SessionLookup;
pub use crate::core::signal::Signal;
pub use crate::core::version::MACHINE_VERSION;
pub use agents::agent::{AgentState, tasks_at_once};
pub use cluster::document::Documents;
pub use state::key_history::{KeyPiece, KeyRange, key_at, keys, oldest_key_revision};
pub use tasks::retention::RetentionCursor;
pub use tasks::task::LiveTask;
