//! Checks that a leader's log has at most one uncommitted configuration change, and that a leader proposes no change before it
//! has committed an entry in its own term (raft-dev, 2015-07-10).

use std::collections::BTreeMap;

use codec::log::{ConfState, EntryKind, LogEntry};
use consensus::Consensus;
use store::LogStore;

use super::{Check, broken};
use crate::host::Host;

/// Checks one configuration change. It may add or remove a single voter, enter a joint configuration or leave one (Raft thesis
/// §4.3), so that the majorities before and after always overlap.
pub fn step(before: &ConfState, after: &ConfState) -> Check {
    let apart = |a: &[u64], b: &[u64]| a.iter().filter(|id| !b.contains(id)).count();
    let changed = apart(&before.voters, &after.voters) + apart(&after.voters, &before.voters);
    let allowed = match (before.voters_outgoing.is_empty(), after.voters_outgoing.is_empty()) {
        (true, true) => changed <= 1,
        (true, false) => after.voters_outgoing == before.voters,
        (false, true) => changed == 0,
        (false, false) => changed == 0 && after.voters_outgoing == before.voters_outgoing,
    };
    match allowed {
        true => Ok(()),
        false => broken("one configuration change in flight", format!("{before:?} → {after:?}")),
    }
}

#[derive(Default)]
pub struct OneChange {
    /// For each node, the indexes of the configuration changes in its log.
    changes: BTreeMap<usize, Vec<u64>>,
}

impl OneChange {
    pub fn started(&mut self, hosts: &[Host], at: usize) {
        let log = &hosts[at].disk.log;
        let entries = log.entries(log.base().index + 1, log.last_index() + 1, u64::MAX).unwrap_or_default();
        let changes = entries.iter().filter(|e| e.kind == EntryKind::ConfChange).map(|e| e.index).collect();
        self.changes.insert(at, changes);
    }

    pub fn append(&mut self, at: usize, entries: &[LogEntry]) {
        let Some(first) = entries.first() else { return };
        let changes = self.changes.entry(at).or_default();
        changes.retain(|index| *index < first.index);
        changes.extend(entries.iter().filter(|e| e.kind == EntryKind::ConfChange).map(|e| e.index));
    }

    /// Checks the entries that node `at` is about to save. If it is the leader, it must not propose a configuration change before
    /// it has committed an entry in its term.
    pub fn proposed(hosts: &[Host], at: usize, entries: &[LogEntry]) -> Check {
        let Some(consensus) = hosts[at].process.as_ref().and_then(|p| p.consensus()) else { return Ok(()) };
        let own = |e: &&LogEntry| e.kind == EntryKind::ConfChange && e.term == consensus.term();
        match entries.iter().find(own) {
            Some(change) if consensus.role() == consensus::Role::Leader && !consensus.committed_in_term() => {
                let text = format!(
                    "n{} proposes a configuration change at index {} before it has committed an entry in term {}",
                    at + 1,
                    change.index,
                    change.term
                );
                broken("a change waits for the term's first commit", text)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a leader's log has at most one uncommitted configuration change. A leader that has just restarted may have a
    /// stale commit index, so entries up to `applied`, which some node has applied, also count as committed.
    pub fn turn(&mut self, at: usize, consensus: &Consensus, applied: u64) -> Check {
        let Some(changes) = self.changes.get(&at) else { return Ok(()) };
        let open: Vec<u64> = changes.iter().copied().filter(|index| *index > consensus.commit_index().max(applied)).collect();
        match open.len() {
            0 | 1 => Ok(()),
            _ => broken(
                "one configuration change in flight",
                format!("n{} has uncommitted configuration changes at indexes {open:?}", at + 1),
            ),
        }
    }
}
