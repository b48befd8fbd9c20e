//! The log store and the state store on RocksDB.
//!
//! ```text
//! <data directory>/
//!    LOCK           locked by the process that uses the directory
//!    witness        the last log position known to be synced
//!    identity       a copy of the identity record in the log
//!    log/           log database: entries, hard state, start position, identity
//!    state-<n>/     state database; the log stores the name of the current one
//!    snapshots/     checkpoints being sent to other nodes
//!    incoming/      a snapshot being received
//!    backups/       checkpoints being streamed as backups
//!    seed/          a restored backup, until the new cluster is formed
//!    observer       an observer's identity; observers have no log or witness file
//!    damaged-<t>/   quarantined files and the reason; see [`quarantine`]
//! ```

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
mod recent_tasks;
mod record;
mod small_table_compaction;
mod state;
mod threads;
mod unused_ids;
mod witness;

pub use directory::{DataDirectory, OpenReport, Opened};
pub use inspect::{Inspection, inspect};
pub use keys::{BLOBS_DIR, SEED_DIR};
pub use log::RocksLog;
pub use observer::{ObserverRecord, OpenedObserver};
pub use options::RocksOptions;
pub use state::{BlockReads, RocksState};
