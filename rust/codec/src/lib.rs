//! The types and encodings of everything that taskquorum writes to disk or sends between nodes.
//!
//! Invariants:
//! * An encoding changes only by adding fields. A tag is never reused and never changes its meaning.
//! * Decoding never panics, whatever the input. Every failure is a [`DecodeError`].
//! * The golden files in `testdata/` hold data written by earlier releases, and every release must be able to read them.
//!
//! The crate uses no clocks, threads, files or sockets.

pub mod blob;
pub mod command;
pub mod document;
pub mod frame;
pub mod id;
pub mod integrity;
pub mod json;
pub mod log;
pub mod outcome;
pub mod pattern;
pub mod peer;
pub mod row;
pub mod rule;
pub mod tail;

pub use command::{Command, EntryPayload};
pub use frame::{DecodeError, Frame, FrameKind};
pub use id::TaskId;
pub use outcome::{KeptEffect, LockLink, LockOutcome, Outcome, Reason, Refusal, StepOutcome};
pub use prost::Message;

/// The machine version of the previous release. This release reads the data of every older version, but it connects to no peer
/// that lacks the floor, and proposes no command until the cluster has reached it (invariants.md: version-gates-apply).
pub const MACHINE_VERSION_FLOOR: u32 = 14;
/// The machine version of release 0.9.0. The crate `machine` lists what it changes.
pub const SAFE_DEFAULTS_VERSION: u32 = 15;
