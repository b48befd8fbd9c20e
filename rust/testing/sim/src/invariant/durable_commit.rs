//! Checks that every entry that a leader considers committed is synced to disk on a majority of the voters. During a joint
//! configuration, this applies to both the old and the new voters. Also checks that a leader advances its commit index only to an
//! entry of its own term (Raft §5.4.2).

use std::collections::BTreeMap;

use codec::log::ConfState;
use consensus::Consensus;
use store::LogStore;

use super::{Check, broken};
use crate::host::Host;

#[derive(Default)]
pub struct DurableCommit {
    /// For each node, the highest commit index that has been checked.
    checked: BTreeMap<usize, u64>,
    /// For each node, its previous and its current Raft configuration. The previous one is from before the node's commit index
    /// last changed.
    configurations: BTreeMap<usize, [ConfState; 2]>,
    /// For each node, the commit index at which `configurations` was last updated.
    looked_at: BTreeMap<usize, u64>,
    /// For each node, the latest term in which it was seen acting as the leader.
    led: BTreeMap<usize, u64>,
}

impl DurableCommit {
    pub fn forget(&mut self, at: usize) {
        self.checked.remove(&at);
        self.led.remove(&at);
        self.configurations.remove(&at);
        self.looked_at.remove(&at);
    }

    /// Records a node's current Raft configuration. Called after each iteration of its Raft loop.
    pub fn configuration(&mut self, at: usize, consensus: &Consensus) {
        // The configuration changes only when entries are committed or a snapshot is installed.
        if self.looked_at.insert(at, consensus.commit_index()) == Some(consensus.commit_index()) {
            return;
        }
        let now = consensus.configuration();
        let known = self.configurations.entry(at).or_insert_with(|| [now.clone(), now.clone()]);
        if known[1] != *known.first().unwrap_or(now) {
            known[0] = known[1].clone();
        }
        if known[1] != *now {
            known[1] = now.clone();
        }
    }

    /// Checks that a leader's commit index is synced to disk on a majority of the voters. Called after each iteration of its Raft
    /// loop.
    pub fn turn(&mut self, hosts: &[Host], at: usize, consensus: &Consensus) -> Check {
        let commit = consensus.commit_index();
        let Some(process) = &hosts[at].process else { return Ok(()) };
        let led_before = self.led.insert(at, consensus.term()) == Some(consensus.term());
        if self.checked.get(&at).is_some_and(|checked| *checked >= commit) {
            return Ok(());
        }
        let Some(term) = process.shadow.term(commit) else { return Ok(()) };
        // A leader may commit entries of earlier terms only by committing an entry of its own term.
        if led_before && term != consensus.term() {
            let text = format!("n{} leads term {} and commits up to entry {commit} of term {term}", at + 1, consensus.term());
            return broken("commit by an entry of the own term", text);
        }
        // The membership may have just changed, after the entry was committed under the old one. So accept a majority of either
        // the previous or the current configuration.
        let under =
            |c: &ConfState| [&c.voters, &c.voters_outgoing].into_iter().all(|voters| durable(hosts, voters, commit, term));
        let holds = self.configurations.get(&at).is_none_or(|known| known.iter().any(under));
        if consensus.committed_in_term() && !holds {
            let text = format!(
                "n{} commits entry {commit} of term {term} without a durable majority of {:?}",
                at + 1,
                consensus.configuration().voters
            );
            return broken("commit on a durable quorum", text);
        }
        self.checked.insert(at, commit);
        Ok(())
    }
}

/// Returns whether a majority of `voters` has the entry on disk. An empty set of voters counts as a majority.
fn durable(hosts: &[Host], voters: &[u64], index: u64, term: u64) -> bool {
    let has = |raft_id: &&u64| {
        let Some(host) = hosts.iter().find(|h| h.raft_id == **raft_id) else { return false };
        host.disk.log.base().index >= index || host.disk.log.term(index).ok().flatten() == Some(term)
    };
    voters.is_empty() || voters.iter().filter(has).count() * 2 > voters.len()
}
