//! The stores on RocksDB.
//!
//! ```text
//! <data directory>/
//!    LOCK           held by the process that uses it
//!    witness        how far the log had certainly come
//!    identity       who this directory is, beside the record in the log
//!    log/           log database: entries, hard state, base, identity
//!    state-<n>/     state database; the log's base names the current one
//!    snapshots/     checkpoints on their way to other nodes
//!    incoming/      a snapshot that is being received
//!    backups/       checkpoints on their way into a backup
//!    seed/          a restored backup, until the cluster it begins is made
//!    observer       an observer's record, in place of witness and log
//!    damaged-<t>/   files that were found damaged, and why: see [`quarantine`]
//! ```

mod agent_index;
mod checks;
mod compaction_throttle;
mod directory;
mod files;
mod incoming;
mod inspect;
mod keys;
mod log;
mod observer;
mod options;
mod quarantine;
mod record;
mod small_table_compaction;
mod state;
mod threads;
mod witness;

pub use directory::{DataDirectory, OpenReport, Opened};
pub use inspect::{Inspection, inspect};
pub use keys::{BLOBS_DIR, SEED_DIR};
pub use log::RocksLog;
pub use observer::{ObserverRecord, OpenedObserver};
pub use options::RocksOptions;
pub use state::{BlockReads, RocksState};
pub use threads::make_room_for_nodes;
