//! The replicated state machine of taskquorum. Applying a command produces an outcome, row changes and signals.
//!
//! Invariants:
//! * The same entries in the same order produce byte-identical rows on every node. The crate therefore uses no clocks, no floats,
//!   no maps with random iteration order, and no randomness other than the entry's seed.
//! * A command is applied completely or not at all. Its changes are staged (see [`core`]) and reach the state only after the
//!   invariants have been checked.
//! * State that can still change is both in memory and in the store. Ended tasks are only in the store.
//! * Rejection messages are stored with each proposer's outcomes and are part of the state hash. Rewording one is a change of
//!   behaviour that needs a new machine version.
//!
//! `core` is the ground: the state and the means to change it. `dispatch` is the top, which no other folder uses. The folders in
//! between have the commands' handlers.
//!
//! The crate performs no I/O. It reads rows through [`codec::row::StateRead`], and the caller writes the changes from
//! [`Applied::changes`] or from a [`Batch`] of entries.

mod admission;
mod agents;
mod blobs;
mod cluster;
mod conversations;
mod core;
mod dispatch;
mod questions;
mod reuse;
mod state;
mod steps;
mod tasks;

pub use crate::core::batch::{Applied, Batch};
pub use crate::core::decoded::RowRef;
pub use crate::core::hash::HashSum;
pub use crate::core::limits;
pub use crate::core::load_error::LoadError;
pub use crate::core::machine::Machine;
pub use crate::core::proposer::ProposerLookup;
pub use crate::core::signal::{EndCause, Signal};
pub use crate::core::task_kind::TaskKind;
pub use crate::core::usage::{Measure, StepMeasure, Usage};
pub use crate::core::version::{CONSTRAINTS_VERSION, GROUPS_VERSION, MACHINE_VERSION};
pub use crate::dispatch::load::LoadPath;
pub use crate::dispatch::seed::{SEED_INDEX, SEED_TERM, seed_revision};
pub use admission::key_places::{KeyPlaces, KeyUser};
pub use admission::protected_claims::WAITS_FOR_PROTECTION;
pub use agents::agent::{AgentState, tasks_at_once};
pub use agents::devices::devices_by_resource;
pub use cluster::document::Documents;
pub use state::key_history::{KeyPiece, KeyRange, key_at, keys, oldest_key_revision};
pub use steps::map_children::find_map_child;
pub use steps::versions::required_version;
pub use tasks::retention_cursor::{CLOCK_JUMP_US, RetentionCursor};
pub use tasks::task::{LiveTask, max_attempts_of, needs_of};
