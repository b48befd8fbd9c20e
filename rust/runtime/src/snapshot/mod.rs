//! Transfers snapshots between nodes, as the files of a RocksDB checkpoint.

mod checkpoints;
mod incoming;
mod rate;
mod snapshot_in;
mod snapshot_out;
mod transfers;

pub(crate) use checkpoints::Checkpoints;
pub(crate) use rate::TokenBucket;
pub(crate) use snapshot_in::SnapshotReceiver;
pub(crate) use snapshot_out::{SnapshotSender, file_names};
pub use transfers::{Direction, TransferView, Transfers};
