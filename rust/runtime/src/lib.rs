//! Owns all threads, sockets and clocks of a node, and executes the decisions of [`node::Driver`] and [`node::ApplyDriver`].
//!
//! ```text
//!  callers (Handle) ─┐            ┌─▶ log writer: drain ≤ 1 MB, one sync ─┐
//!  net ──────────────┼─▶ raft ────┼─▶ apply: one write a batch ───────────┼─▶ raft
//!  snapshot threads ─┘   │        └─▶ disk, reader, sender ───────────────┘
//!                        └─▶ net, completion queue
//! ```
//!
//! Invariants:
//! * The raft thread never waits for a peer, and the threads that respond to it never wait for it. Full queues therefore cannot
//!   cause a deadlock.
//! * A panic in the raft, apply or log writer thread is logged and aborts the process.
//! * A failed write or sync stops the node and is never retried.
//! * An idle thread blocks instead of polling.
//!
//! The `host` module runs the loops of the `loops` crate in threads, `snapshot` transfers checkpoints between nodes, and
//! `telemetry` holds metrics and logging. [`query`] serves reads, [`feed`] sends changes to the scheduling policy, and [`backup`]
//! creates and restores backups.

pub mod backup;
pub mod feed;
mod host;
pub mod query;
mod snapshot;
mod step_requests;
mod telemetry;

pub use host::{
    AgentNews, BLOB_CHUNK_BYTES_MAX, Busy, ClusterNode, Config, ConfigError, Handle, NodeRole, Notice, OpenError, Service,
    TlsFiles,
};
pub use snapshot::{Direction, TransferView, Transfers};
pub use step_requests::{StepCommands, step_commands};
pub use telemetry::{Counters, FailingType, Histogram, HistogramView, NetTraffic, QueueDepths, log_as_node, log_as_text};
