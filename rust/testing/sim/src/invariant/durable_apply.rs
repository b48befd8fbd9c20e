//! Checks that a node applies only entries that are synced to its own disk. Otherwise a crash could leave its state ahead of its
//! log (invariants.md: apply-after-sync).

use codec::log::LogEntry;
use store::LogStore;

use super::{Check, broken};
use crate::host::Host;

/// Checks an entry that node `at` is about to apply. Observers are exempt, because they have no log and rely on the voters'
/// copies.
pub fn entry(hosts: &[Host], at: usize, entry: &LogEntry) -> Check {
    if hosts[at].observer {
        return Ok(());
    }
    let log = &hosts[at].disk.log;
    let found = log.term(entry.index).ok().flatten();
    if log.base().index >= entry.index || found == Some(entry.term) {
        return Ok(());
    }
    let text = format!(
        "n{} applies entry {} of term {}, but the term on its disk at that index is {found:?}",
        at + 1,
        entry.index,
        entry.term
    );
    broken("applied after sync", text)
}
