//! A node's storage on disk: the Raft log and the replicated state.
//!
//! Invariants:
//! * A [`LogStore`] call that saves entries or the hard state returns only when both are on disk. A [`StateStore`] can lose
//!   unflushed rows in a crash. Its applied index then goes back with them, so the lost entries are applied again.
//! * A failed write or sync poisons the store, which means that every later call is rejected. Nothing is retried.
//! * Damaged data is never deleted or repaired. [`StoreError::Damaged`] describes the damage and what to do about it.
//!
//! There are two implementations, which pass the same conformance suite (`tests/conformance.rs`). [`memory`] is for tests and the
//! simulator. `rocks` (feature `rocks`, on by default) is used everywhere else.

mod error;
pub mod live;
mod log;
pub mod memory;
#[cfg(feature = "rocks")]
pub mod rocks;
mod state;

pub use error::{Damage, StoreError};
pub use log::{LogReader, LogStore, Position, WriteStall};
pub use state::{Hashed, StateStore, meta_of, state_hash, state_hash_paced};
