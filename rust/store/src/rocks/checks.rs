//! Read-only startup checks that the log, the state and the witness file are consistent with each other. The witness file is a
//! separate record of how far the log has been synced
//! (invariants.md: log-reaches-witness, truncate-below-flushed, apply-after-sync).

use std::path::Path;

use codec::row::MetaRow;

use super::log::OpenedLog;
use super::witness::WitnessFile;
use crate::{Position, StoreError};

/// Checks that the log has lost no synced data. It must contain its commit index and the last synced position recorded in the
/// witness file. Its term and vote must be at least as new as those in that file.
pub(super) fn witness(path: &Path, witness: &WitnessFile, log: &OpenedLog) -> Result<(), StoreError> {
    let seen = witness.position();
    let base = log.base.as_ref().map(Position::of_base).unwrap_or_default();
    let saved = &log.hard_state;
    if saved.commit > log.last.index {
        let what = format!("the log ends with entry {}, but entry {} had been committed", log.last.index, saved.commit);
        return Err(StoreError::damaged(path, what));
    }
    if log.last.index < seen.index {
        let what = format!("the log ends with entry {}, but entry {} had been synced", log.last.index, seen.index);
        return Err(StoreError::damaged(path, what));
    }
    if seen.index >= base.index && log.at_witness != Some(seen) {
        let found = log.at_witness.unwrap_or_default();
        let what = format!(
            "log entry {} has term {} and chain hash {:016x}, but term {} and chain hash {:016x} had been synced",
            seen.index, found.term, found.chain, seen.term, seen.chain
        );
        return Err(StoreError::damaged(path, what));
    }
    let (term, vote) = witness.saved_vote();
    if saved.term < term || (saved.term == term && vote != 0 && saved.vote != vote) {
        let what = format!(
            "the saved term {} and vote {:x} are older than term {term} and vote {vote:x}, which had been synced",
            saved.term, saved.vote
        );
        return Err(StoreError::damaged(path, what));
    }
    Ok(())
}

/// Checks that the data directory belongs to this node.
pub(super) fn owner(path: &Path, node_id: &str, log: &OpenedLog) -> Result<(), StoreError> {
    match &log.identity {
        Some(identity) if identity.node_id != node_id => {
            let what = format!("the directory belongs to node {:?}, not to {node_id:?}", identity.node_id);
            Err(StoreError::Foreign { path: path.to_owned(), what })
        }
        _ => Ok(()),
    }
}

/// Checks that the state belongs to the same cluster as the log, and that its applied index is within the range that the log
/// covers. Returns the applied index, or 0 if the state is empty.
pub(super) fn state(log_path: &Path, state_path: &Path, log: &OpenedLog, meta: Option<&MetaRow>) -> Result<u64, StoreError> {
    let base_index = log.base.as_ref().map_or(0, |b| b.index);
    let cluster_id = log.identity.as_ref().map_or(0, |i| i.cluster_id);
    let Some(meta) = meta else {
        return match can_be_rebuilt(log) {
            true => Ok(0),
            false => Err(StoreError::damaged(
                state_path,
                format!("the state has no rows, but the log holds entries {} to {}", base_index + 1, log.last.index),
            )),
        };
    };
    if log.identity.is_none() {
        return Err(StoreError::damaged(log_path, "the identity record is missing, but the state has rows"));
    }
    if meta.cluster_id != cluster_id {
        let what =
            format!("the state belongs to cluster {:016x}, but this node belongs to cluster {cluster_id:016x}", meta.cluster_id);
        return Err(StoreError::Foreign { path: state_path.to_owned(), what });
    }
    let (applied, last) = (meta.applied_index, log.last.index);
    if applied < base_index {
        let what = format!(
            "the state ends with entry {applied}, but the log starts after entry {base_index}, so the entries in between \
             are missing"
        );
        return Err(StoreError::damaged(state_path, what));
    }
    if applied > last {
        let what = format!("the log ends with entry {last}, but the state has applied and flushed entry {applied}");
        return Err(StoreError::damaged(log_path, what));
    }
    Ok(applied)
}

/// Returns whether the state can be rebuilt from the log alone. That is the case if the log is empty, or still holds the initial
/// configuration and every entry since.
pub(super) fn can_be_rebuilt(log: &OpenedLog) -> bool {
    let from_the_start = log.base.as_ref().is_none_or(|b| b.index == 0);
    let has_bootstrap = log.identity.as_ref().is_some_and(|i| i.bootstrap.is_some());
    from_the_start && (log.last.index == 0 || has_bootstrap)
}
