//! Errors that make a Raft member reject an input or stop.

use thiserror::Error;

use crate::config::ConfigError;

#[derive(Debug, Error)]
pub enum ConsensusError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The uncommitted log is full, or a leadership transfer is in progress. Retry later.
    #[error("Raft did not accept the proposal: {0}. Retry later.")]
    ProposalDropped(String),
    #[error("this node is not the leader. Retry on the current leader.")]
    NotLeader,
    #[error("received a malformed Raft message: {0}. Check that all nodes run compatible releases.")]
    Malformed(String),
    /// The local log has lost entries that this member had acknowledged to the leader. Raft cannot continue with this log.
    #[error(
        "the log ends with entry {last_index}, but entry {acknowledged} had been acknowledged to the leader of \
         term {term}, so this node has lost data and must be restarted to rejoin the cluster"
    )]
    LostEntries { term: u64, acknowledged: u64, last_index: u64 },
    #[error("the Raft library reported an unexpected error: {0}. Restart the node, and report a bug if it happens again.")]
    Raft(String),
}
