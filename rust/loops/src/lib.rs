//! The loops of a node, without their threads: what each does with what has come in.
//!
//! A loop has two halves. `take` makes one piece of work of what waits: take one, drain to a bound. The other half does
//! that work at once and tells everybody. `runtime` wraps each loop in a thread with channels; `sim` calls the same loops,
//! lets time pass between the halves, and puts in disks, networks and faults.
//!
//! What always holds:
//! * a loop has no thread, channel, clock or socket of its own, and never waits: what it needs is lent to it for the call;
//! * nothing here links RocksDB.

mod apply;
mod disk;
mod log_writer;
mod raft;
mod snapshot_queue;

pub use apply::{ApplyHost, ApplyLoop, ApplyRequest, write_first_rows};
pub use disk::{DiskHost, DiskRequest, Fetch, read_entries, verify_snapshot, work_on_disk};
pub use log_writer::{LogAnswers, LogBatch, LogRequest, LogWriter};
pub use raft::{Input, Next, RaftHost, RaftLoop, Unsent};
pub use snapshot_queue::{Progress, SnapshotNews, SnapshotQueue};
