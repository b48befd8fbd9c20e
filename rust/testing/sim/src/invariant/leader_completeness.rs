//! Leader completeness: a leader has every entry that was committed in earlier terms (Raft, figure 3). It is enough to check the
//! last such entry, because two logs that share an entry also share all entries before it.

use consensus::Consensus;

use super::replay::Replay;
use super::{Check, broken};
use crate::host::Host;

/// Checks node `at` when it is first seen as the leader of its term.
pub fn elected(hosts: &[Host], at: usize, consensus: &Consensus, replay: &Replay) -> Check {
    let Some(process) = &hosts[at].process else { return Ok(()) };
    let term = consensus.term();
    let Some((index, committed_term)) = replay.last_before(term) else { return Ok(()) };
    let shadow = &process.shadow;
    if shadow.base.0 >= index || shadow.term(index) == Some(committed_term) {
        return Ok(());
    }
    let has = shadow.term(index);
    let text =
        format!("n{} leads term {term} with {has:?} at {index}, where an entry of term {committed_term} is committed", at + 1);
    broken("leader completeness", text)
}
