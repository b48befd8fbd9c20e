//! The error of loading the state from its rows.

use codec::DecodeError;
use codec::row::ReadError;
use thiserror::Error;

/// The reason that the in-memory state could not be rebuilt. The node must not start with these rows.
#[derive(Debug, Error)]
pub enum LoadError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(
        "the data directory contains no state, because its node has never joined a cluster. Check the path, or \
         start the node first"
    )]
    Empty,
    #[error(
        "the stored state is damaged: a row in column family {family} cannot be decoded ({error}). Replace this \
         node with `taskquorum cluster replace`, or restore the cluster from a backup"
    )]
    Row { family: &'static str, error: DecodeError },
    #[error(
        "the stored data needs state machine version {found}, but this release supports only versions up to \
         {known}: upgrade this node"
    )]
    Newer { found: u32, known: u32 },
    #[error(
        "this node's stored state is inconsistent: {0}. Replace the node with `taskquorum cluster replace`, or \
         restore the cluster from a backup"
    )]
    Contradiction(String),
}
