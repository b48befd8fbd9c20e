//! State machine safety: no two nodes apply different entries at one index (Raft, figure 3).

use codec::log::LogEntry;

use super::log_matching::data_hash;
use super::replay::Replay;
use super::{Check, broken};

/// Checks an entry that node `at` is about to apply against the entry that another node applied at the same index.
pub fn again(at: usize, entry: &LogEntry, replay: &Replay) -> Check {
    match replay.entry(entry.index) {
        Some(first) if (first.term, first.data) == (entry.term, data_hash(entry)) => Ok(()),
        // Index 0 is the cluster's initial configuration, which has no log entry.
        None if entry.index == 0 => Ok(()),
        first => broken(
            "state machine safety",
            format!("n{} applies entry {} of term {}, elsewhere it was {first:?}", at + 1, entry.index, entry.term),
        ),
    }
}
