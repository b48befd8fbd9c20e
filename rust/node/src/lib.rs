//! The decision logic of one node, without any I/O: consensus, the state machine and the controllers around them.
//!
//! It has two halves, each owned by its own thread. [`Driver`] is the Raft side and handles identity, bootstrap, the order of
//! persistence, proposers, read index, leases, flushes, truncation, snapshots and time. [`ApplyDriver`] is the apply side and
//! owns the state machine. Both turn inputs into outputs and use no clock, thread, disk or socket, so either the runtime or a
//! simulator can execute their effects.
//!
//! The main loop of the Raft side:
//!
//! ```text
//! loop {
//!     for event in inbox.drain_bounded() { driver.step(event) }
//!     for effect in driver.ready() { execute(effect) }      // in order
//! }
//! ```

mod any;
mod apply;
mod clock;
mod compaction;
mod config;
mod driver;
pub mod effect;
pub mod event;
mod health;
mod heartbeats;
mod integrity;
mod leases;
mod membership;
mod observers;
mod proposers;
mod reads;
mod saved_entries;
mod transfer;
mod version;

pub use any::NodeDriver;
pub use apply::{ApplyDriver, ApplyError};
pub use compaction::holds::RESUME_US as SNAPSHOT_RESUME_US;
pub use config::{Config, ConfigError};
pub use driver::bootstrap::agreement as expected_names;
pub use driver::view::{MemberView, NodeView, OBSERVER, VerifyView};
pub use driver::{Driver, Start};
pub use effect::{Effect, ProposalEnd};
pub use event::{AppliedBatch, AppliedReport, ApplyInput, CheckApplied, Event, InstalledReport, Member, Micros, Token};
pub use health::Service;
pub use integrity::verification::VerifyRound;
pub use observers::observer::{ObserverDriver, ObserverStart};
pub use observers::tree::CHILDREN_MAX;
pub use saved_entries::SavedEntries;
