//! The only threads, sockets and clocks of a node: they execute what [`node::Driver`] and
//! [`node::ApplyDriver`] decide.
//!
//! ```text
//!  callers (Handle) ─┐            ┌─▶ log writer: drain ≤ 1 MB, one sync ─┐
//!  net ──────────────┼─▶ raft ────┼─▶ apply: one write a batch ───────────┼─▶ raft
//!  snapshot threads ─┘   │        └─▶ disk, reader, sender ───────────────┘
//!                        └─▶ net, completion queue
//! ```
//!
//! What always holds:
//! * the raft thread never waits for a peer, and what answers it never waits for the raft thread:
//!   no cycle of full queues;
//! * a panic in the raft, apply, log writer or net thread aborts the process, after its reason was
//!   printed;
//! * a failed write or sync stops the node: nothing is tried again on that disk;
//! * a thread without work blocks.
//!
//! Folders: `host` runs the loops of the crate `loops` in threads, `snapshot` moves checkpoints between nodes, `telemetry` is
//! what a node measures and logs; [`query`] answers reads, [`feed`] tells the policy, [`backup`] copies the state.

pub mod backup;
pub mod feed;
mod host;
pub mod query;
mod snapshot;
mod telemetry;

pub use host::{
    AgentNews, BLOB_CHUNK_BYTES_MAX, Busy, ClusterNode, Config, ConfigError, Handle, HostConfig, NodeRole, Notice, ObserverHost,
    OpenError, Service, TlsFiles,
};
pub use snapshot::{Direction, TransferView, Transfers};
pub use telemetry::{Counters, Histogram, HistogramView, NetTraffic, QueueDepths, log_as_node, log_as_text};
