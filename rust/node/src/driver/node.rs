//! [`Node`]: what every part of the driver works with, whatever else it owns.

use std::collections::BTreeSet;

use codec::log::Identity;
use codec::peer::{Lane, PeerBody};
use codec::row::MemberState;
use consensus::{Consensus, Role, has_member};

use crate::config::Config;
use crate::effect::Effect;
use crate::event::{Member, Micros, Token};
use crate::membership::peers::Peers;

/// Who this node is, what time it is, how far it has applied, the consensus below, and the effects that gather until the
/// next turn: they are executed in the order in which they stand.
pub(crate) struct Node {
    pub(crate) config: Config,
    pub(crate) identity: Identity,
    /// `None` while the node belongs to no cluster.
    pub(crate) consensus: Option<Consensus>,
    pub(crate) peers: Peers,
    pub(crate) now_us: Micros,
    pub(crate) wall_us: u64,
    pub(crate) applied_index: u64,
    /// The state hash at `applied_index`.
    pub(crate) hash: [u8; 16],
    pub(crate) machine_version: u32,
    /// This node's own utilisation in basis points: cpu, memory, network.
    pub(super) load_bp: Option<[u32; 3]>,
    /// What operators should look at.
    pub(crate) alerts: BTreeSet<String>,
    pub(crate) effects: Vec<Effect>,
}

impl Node {
    pub(crate) fn is_leader(&self) -> bool {
        self.consensus.as_ref().is_some_and(|c| c.role() == Role::Leader)
    }

    /// The leader, if it is another node.
    pub(crate) fn leader_peer(&self) -> Option<u64> {
        self.consensus.as_ref().map(Consensus::leader).filter(|id| *id != 0 && *id != self.identity.raft_id)
    }

    /// The voter to hand leadership to, among those that `fits`.
    pub(crate) fn most_caught_up_of(&self, fits: impl Fn(&u64) -> bool) -> Option<u64> {
        let consensus = self.consensus.as_ref()?;
        let voters = &consensus.configuration().voters;
        let mut progress = consensus.progress();
        progress.retain(|p| p.raft_id != self.identity.raft_id && p.recently_active && voters.contains(&p.raft_id));
        progress.retain(|p| fits(&p.raft_id));
        progress.into_iter().max_by_key(|p| p.match_index).map(|p| p.raft_id)
    }

    pub(crate) fn send(&mut self, to: u64, lane: Lane, body: PeerBody) {
        self.effects.push(Effect::Send { to, lane, body });
    }

    pub(crate) fn complete_task(&mut self, token: Token, done: bool, detail: impl Into<String>) {
        self.effects.push(Effect::CompleteTask { token, done, detail: detail.into() });
    }

    pub(super) fn halt(&mut self, reason: String) {
        self.effects.push(Effect::Halt { reason });
    }

    /// Voters and learners.
    pub(crate) fn members_with_log(&self) -> Vec<u64> {
        let Some(consensus) = &self.consensus else { return Vec::new() };
        let configuration = consensus.configuration();
        configuration.voters.iter().chain(&configuration.learners).copied().collect()
    }

    /// Those that a verification waits for: with the log, and heard lately.
    pub(crate) fn verifying_members(&self) -> Vec<u64> {
        let mut members = self.members_with_log();
        members.retain(|id| *id == self.identity.raft_id || self.peers.fresh(*id, self.now_us));
        members
    }

    /// This log has lost what it had promised: its identity must never vote again.
    pub(crate) fn retire(&mut self, what: &str) {
        let reason = format!("{what}: the directory is an older copy, or has lost what was synced");
        self.effects.push(Effect::Retire { reason });
    }

    /// This node joined a cluster that began with restored rows and has no state yet: an append that
    /// begins at index 1 belongs onto rows that it does not have.
    pub(super) fn lacks_rows_for(&self, message: &[u8]) -> bool {
        let blank = self.identity.bootstrap.as_ref().is_some_and(|b| b.members.is_empty());
        blank && self.applied_index == 0 && consensus::begins_at_first_entry(message)
    }

    /// How far a member has come, for people.
    pub(crate) fn progress_of(&self, member: &Member) -> String {
        let configuration = self.consensus.as_ref().map(|c| c.configuration().clone()).unwrap_or_default();
        let (name, role) = (member.role.name(), member.state);
        match role {
            MemberState::Active => name.to_owned(),
            MemberState::Leaving => "waits to be let go by the configuration".to_owned(),
            MemberState::Replacing => format!("waits for an empty directory of this name at {}", member.address),
            MemberState::Joining if member.raft_id == 0 => format!("waits for the node to answer at {}", member.address),
            MemberState::Joining if !has_member(&configuration, member.raft_id) => "waits to enter the configuration".to_owned(),
            MemberState::Joining if member.lacks_blobs => format!("fetches blobs before it is a {name}"),
            MemberState::Joining if configuration.learners.contains(&member.raft_id) => format!("catches up to be a {name}"),
            MemberState::Joining => format!("becomes a {name}"),
        }
    }
}
