//! [`Node`] holds the state that all parts of the driver share.

use std::collections::BTreeSet;

use codec::log::Identity;
use codec::peer::{Lane, PeerBody};
use codec::row::MemberState;
use consensus::{Consensus, Role, has_member};

use crate::config::Config;
use crate::effect::Effect;
use crate::event::{Member, Micros, Token};
use crate::health::Health;
use crate::membership::peers::Peers;

/// The driver's shared state: identity, current time, applied index, Raft state and pending effects. The runtime collects the
/// effects after each batch of events and executes them in order.
pub(crate) struct Node {
    pub(crate) config: Config,
    pub(crate) identity: Identity,
    /// The Raft state, or `None` while the node belongs to no cluster.
    pub(crate) consensus: Option<Consensus>,
    pub(crate) peers: Peers,
    pub(crate) health: Health,
    pub(crate) now_us: Micros,
    pub(crate) wall_us: u64,
    pub(crate) applied_index: u64,
    /// The state hash at `applied_index`.
    pub(crate) hash: [u8; 16],
    pub(crate) machine_version: u32,
    /// This node's CPU, memory and network load, in basis points.
    pub(super) load_bp: Option<[u32; 3]>,
    /// The largest backlog for which this node has memory, or 0 if that is not known yet.
    pub(crate) capacity_bytes: u64,
    /// Alert messages for operators.
    pub(crate) alerts: BTreeSet<String>,
    /// True if the other members should get this node's status report with the next effects.
    pub(crate) is_report_due: bool,
    pub(crate) effects: Vec<Effect>,
}

impl Node {
    pub(crate) fn is_leader(&self) -> bool {
        self.consensus.as_ref().is_some_and(|c| c.role() == Role::Leader)
    }

    /// Returns the leader's Raft id, if another node is the leader.
    pub(crate) fn leader_peer(&self) -> Option<u64> {
        self.consensus.as_ref().map(Consensus::leader).filter(|id| *id != 0 && *id != self.identity.raft_id)
    }

    /// Returns the most up-to-date active voter for which `fits` is true, as the target of a leadership transfer. A voter that
    /// lags is the last choice, because it may have the whole log without being able to apply it.
    pub(crate) fn most_caught_up_of(&self, fits: impl Fn(&u64) -> bool) -> Option<u64> {
        let consensus = self.consensus.as_ref()?;
        let voters = &consensus.configuration().voters;
        let mut progress = consensus.progress();
        progress.retain(|p| p.raft_id != self.identity.raft_id && p.recently_active && voters.contains(&p.raft_id));
        progress.retain(|p| fits(&p.raft_id));
        progress.into_iter().max_by_key(|p| (self.peers.lagging(p.raft_id).is_empty(), p.match_index)).map(|p| p.raft_id)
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

    /// Returns the Raft ids of all voters and learners.
    pub(crate) fn members_with_log(&self) -> Vec<u64> {
        let Some(consensus) = &self.consensus else { return Vec::new() };
        let configuration = consensus.configuration();
        configuration.voters.iter().chain(&configuration.learners).copied().collect()
    }

    /// Returns the members whose results a state verification waits for. These are the voters and learners that were recently
    /// reachable.
    pub(crate) fn verifying_members(&self) -> Vec<u64> {
        let mut members = self.members_with_log();
        members.retain(|id| *id == self.identity.raft_id || self.peers.fresh(*id, self.now_us));
        members
    }

    /// Permanently gives up this node's Raft identity, because its log has lost data that the node had acknowledged. The node
    /// must never vote under that identity again.
    pub(crate) fn retire(&mut self, what: &str) {
        let reason = format!("{what}. The data directory is an older copy, or the disk has lost data that was synced");
        self.effects.push(Effect::Retire { reason });
    }

    /// Returns true if an append starting at index 1 must be ignored. In a cluster restored from a backup, the first entry builds
    /// on the restored rows, which a newly joined node does not have.
    pub(super) fn lacks_rows_for(&self, message: &[u8]) -> bool {
        let blank = self.identity.bootstrap.as_ref().is_some_and(|b| b.members.is_empty());
        blank && self.applied_index == 0 && consensus::begins_at_first_entry(message)
    }

    /// Describes the progress of a member's membership change, as far as the log shows it.
    pub(crate) fn progress_of(&self, member: &Member) -> String {
        let configuration = self.consensus.as_ref().map(|c| c.configuration().clone()).unwrap_or_default();
        let (name, role) = (member.role.name(), member.state);
        match role {
            MemberState::Active => name.to_owned(),
            MemberState::Leaving => "waiting to be removed from the Raft configuration".to_owned(),
            MemberState::Replacing => {
                format!("waiting for a node with this name and an empty data directory at {}", member.address)
            }
            MemberState::Joining if member.raft_id == 0 => format!("waiting for the node to respond at {}", member.address),
            MemberState::Joining if !has_member(&configuration, member.raft_id) => {
                "waiting to be added to the Raft configuration".to_owned()
            }
            MemberState::Joining if member.lacks_blobs => format!("fetching blobs before it becomes a {name}"),
            MemberState::Joining if configuration.learners.contains(&member.raft_id) => {
                format!("catching up with the log before it becomes a {name}")
            }
            MemberState::Joining => format!("becoming a {name}"),
        }
    }
}
