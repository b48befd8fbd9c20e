//! The logic of a node's event loops, separated from the threads that run them.
//!
//! Each loop has two halves. `take` combines a bounded number of queued requests into one piece of work. The second half does
//! that work and sends the notifications. `runtime` runs each loop in a thread with channels. `sim` calls the same loops with
//! simulated disks, networks and faults, and advances time between the two halves. [`agent_stream`], which decides which messages
//! an agent receives, and [`revisions`] are shared in the same way.
//!
//! Invariants:
//! * A loop owns no thread, channel, clock or socket, and never blocks by itself. The caller passes in everything that it needs.
//! * This crate does not link RocksDB.

mod agent_news;
pub mod agent_stream;
mod apply;
mod disk;
mod log_writer;
mod raft;
pub mod revisions;
mod snapshot_queue;

pub use agent_news::AgentNews;
pub use apply::{ApplyHost, ApplyLoop, ApplyRequest, write_first_rows};
pub use disk::{DiskHost, DiskRequest, Fetch, read_entries, verify_snapshot, work_on_disk};
pub use log_writer::{LogAnswers, LogBatch, LogRequest, LogWriter};
pub use raft::{Input, Next, RaftHost, RaftLoop, Unsent};
pub use snapshot_queue::{Progress, SnapshotNews, SnapshotQueue};
