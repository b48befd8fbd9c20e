//! Checks a liveness property: a leader keeps the log that a follower needs to catch up after installing its snapshot
//! (invariants.md: follower-catches-up). No run lasts long enough for a follower to count as stalled.

use std::collections::BTreeMap;

use consensus::{Consensus, Role};

use super::{Check, broken};
use crate::host::Host;

struct Sent {
    term: u64,
    index: u64,
    /// The follower has not caught up while it is behind this index. It is 0 until the snapshot is installed.
    lags_until: u64,
}

/// The newest snapshot from each host to each Raft id.
#[derive(Default)]
pub struct CatchingUp(BTreeMap<(usize, u64), Sent>);

impl CatchingUp {
    pub fn sending(&mut self, hosts: &[Host], at: usize, to: u64, index: u64) {
        if let Some(leader) = leader(hosts, at).filter(|leader| leader.base().0 <= index) {
            self.0.insert((at, to), Sent { term: leader.term(), index, lags_until: 0 });
        }
    }

    pub fn installed(&mut self, hosts: &[Host], at: usize, to: u64, keep_entries: u64) {
        if let Some((leader, sent)) = leader(hosts, at).zip(self.0.get_mut(&(at, to)))
            && leader.progress().iter().any(|peer| peer.raft_id == to && peer.match_index <= sent.index)
            && sent.lags_until == 0
        {
            sent.lags_until = leader.last_index().saturating_sub(keep_entries).max(1);
        }
    }

    pub fn truncates(&self, hosts: &[Host], at: usize, base_index: u64) -> Check {
        let Some(leader) = leader(hosts, at) else { return Ok(()) };
        for peer in leader.progress() {
            let Some(sent) = self.0.get(&(at, peer.raft_id)).filter(|sent| sent.term == leader.term()) else { continue };
            let position = peer.match_index.max(sent.index);
            if position < sent.lags_until.min(base_index) {
                let text = format!("n{} truncates up to {base_index}, but {} is catching up at {position}", at + 1, peer.raft_id);
                return broken("a follower catches up", text);
            }
        }
        Ok(())
    }
}

fn leader(hosts: &[Host], at: usize) -> Option<&Consensus> {
    hosts[at].process.as_ref()?.consensus().filter(|consensus| consensus.role() == Role::Leader)
}
