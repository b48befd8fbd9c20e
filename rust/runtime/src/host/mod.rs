//! Runs a node: its threads, the channels between them, and the handle that callers use.

mod apply_thread;
pub(crate) mod askers;
mod assembly;
mod blob_transfer;
mod clock;
mod completion_queue;
mod config;
mod disk_thread;
mod event_fd;
mod handle;
mod log_writer;
mod main_thread;
mod net;
mod raft_thread;
mod service;
mod state_cell;
mod subscriptions;
mod threads;
mod verifier;
mod wiring;

pub use blob_transfer::BLOB_CHUNK_BYTES_MAX;
pub use completion_queue::Notice;
pub use config::{ClusterNode, Config, ConfigError, NodeRole, TlsFiles};
pub use handle::{Busy, Handle};
pub use loops::AgentNews;
pub(crate) use raft_thread::{RaftSender, ToRaft};
pub use service::{OpenError, Service};
pub(crate) use state_cell::StateCell;
