//! A node's local view of itself and the cluster, built without contacting other nodes.

use codec::row::{DrainState, MemberRole, MemberState};
use consensus::{Consensus, EntryReads, Role};

use crate::driver::Driver;
use crate::driver::bootstrap::waiting_reason;
use crate::health::slow_syncs;
use crate::integrity::verification::VerifyRound;
use crate::membership::moves;
use crate::membership::peers::reachable_status;
use crate::version;

/// The API name of the observer role.
pub const OBSERVER: &str = "observer";

/// This node's view of the cluster. Values that the node cannot know are `None`.
#[derive(Clone, Debug, Default)]
pub struct NodeView {
    pub node_id: String,
    pub raft_id: u64,
    /// The cluster's id, or 0 while the node belongs to no cluster.
    pub cluster_id: u64,
    /// Why the node has not joined a cluster, or empty if it has.
    pub waiting: String,
    pub role: &'static str,
    pub term: u64,
    pub leader: Option<String>,
    pub leader_is_self: bool,
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_index: u64,
    pub base_index: u64,
    /// Estimated size in bytes of the log entries that have not been truncated.
    pub log_bytes: u64,
    pub revision: u64,
    pub cluster_us: u64,
    pub wall_us: u64,
    pub voters: u32,
    /// Number of voters that were recently reachable and follow the current log.
    pub voters_healthy: u32,
    /// True if a leader is known, and a majority of the voters was recently reachable.
    pub has_quorum: bool,
    /// The reason why this node does not follow the current log, or empty if it does.
    pub lagging: &'static str,
    pub hash_index: u64,
    pub hash: [u8; 16],
    /// Whether the peers' state hashes match this node's. `None` until a peer reports a hash at an index that can be compared.
    pub hash_agrees: Option<bool>,
    /// The reason why this node has stopped serving its state (fenced itself), or empty if it has not.
    pub fenced: String,
    /// Number of times since startup that this node has found its state damaged and stopped serving it.
    pub fences: u64,
    /// Directories with damaged files that this node has set aside. The runtime fills this in.
    pub kept_aside: Vec<String>,
    /// Why the whole cluster rejects writes, or empty if it accepts them.
    pub writes_stopped: String,
    /// The most recent state verification whose request this node has applied.
    pub verify: Option<VerifyView>,
    pub members: Vec<MemberView>,
    pub alerts: Vec<String>,
    pub live_agents: usize,
    pub live_tasks: u64,
    /// The estimated memory of the live tasks.
    pub backlog_bytes: u64,
    /// The largest backlog for which all of the other reachable voters have memory.
    pub others_capacity_bytes: Option<u64>,
    /// The voters that are running, but whose messages do not reach this node.
    pub unreached_by: Vec<String>,
    pub proposals_pending: usize,
    pub entry_reads: EntryReads,
    pub elections: u64,
    pub leader_changes: u64,
    /// The Raft configuration as node names. `outgoing_names` is non-empty only in a joint configuration.
    pub voter_names: Vec<String>,
    pub learner_names: Vec<String>,
    pub outgoing_names: Vec<String>,
    /// Pending membership changes, as (node, description of its progress).
    pub changes: Vec<(String, String)>,
    /// True if the cluster has removed this node, which then stops.
    pub removed: bool,
}

/// This node's view of a state verification, in which every member recomputes its state hash from all its rows.
#[derive(Clone, Debug, Default)]
pub struct VerifyView {
    pub round: VerifyRound,
    /// True if every recently reachable member has sent its result.
    pub complete: bool,
    /// For each member's Raft id, whether the member passed. It passes if its rows were readable and their recomputed hash equals
    /// both its stored hash and the majority's hash.
    pub sound: Vec<(u64, bool)>,
}

#[derive(Clone, Debug, Default)]
pub struct MemberView {
    pub node_id: String,
    pub raft_id: u64,
    pub address: String,
    pub http_address: String,
    pub role: &'static str,
    /// One of `healthy`, `lagging`, `suspect`, `down`, `draining`, `drained` or `damaged`.
    pub status: &'static str,
    /// The reason for the status `lagging`, and otherwise empty.
    pub lagging: String,
    /// The address from the settings that is in use in place of `address`, until an operator confirms it. Usually empty.
    pub new_address: String,
    pub match_index: Option<u64>,
    pub lag: Option<u64>,
    /// For an observer, the node that it follows.
    pub parent: Option<String>,
    /// Wall time of the last message from the member, or 0 if there was none.
    pub heard_wall_us: u64,
    /// CPU, memory and network load in basis points, or `None` if not reported.
    pub load_bp: Option<[u32; 3]>,
    pub agents: Option<u32>,
    pub version: String,
    /// The member's wall clock minus this node's, in µs.
    pub clock_skew_us: Option<i64>,
    /// The requested role: `voter`, `learner` or `observer`. Empty if the node has no member row.
    pub wanted_role: &'static str,
    /// One of `active`, `joining`, `leaving` or `replacing`.
    pub state: &'static str,
    /// The member's newest state hash that this node could compare, as (index, hash, whether it matches).
    pub hash: Option<(u64, [u8; 16], bool)>,
}

/// Converts a role name from a peer's report to a static string. Unknown names become `follower`.
pub fn role_name(name: &str) -> &'static str {
    [Role::Leader, Role::Follower, Role::Candidate, Role::Learner]
        .map(Role::name)
        .into_iter()
        .find(|n| *n == name)
        .unwrap_or("follower")
}

/// Counts the given voters that follow the current log. A drained voter counts too.
pub(crate) fn count_healthy(members: &[MemberView], voters: &[u64]) -> u32 {
    let is_healthy = |member: &&MemberView| matches!(member.status, "healthy" | "draining" | "drained");
    members.iter().filter(|member| voters.contains(&member.raft_id)).filter(is_healthy).count() as u32
}

impl Driver {
    /// Returns this node's view of the cluster.
    pub fn view(&self) -> NodeView {
        let mut view = NodeView {
            node_id: self.node.config.node_id.clone(),
            raft_id: self.node.identity.raft_id,
            cluster_id: self.node.identity.cluster_id,
            role: "follower",
            applied_index: self.node.applied_index,
            revision: self.revision,
            cluster_us: self.clock.now(self.node.now_us, self.node.wall_us),
            wall_us: self.node.wall_us,
            hash_index: self.node.applied_index,
            hash: self.node.hash,
            hash_agrees: self.node.peers.hashes.agrees(),
            fenced: self.integrity.fenced().unwrap_or_default().to_owned(),
            fences: self.integrity.fences(),
            writes_stopped: self.integrity.stopped().unwrap_or_default().to_owned(),
            verify: self.verify_view(),
            live_agents: self.leases.live_agents(),
            live_tasks: self.live_tasks,
            backlog_bytes: self.backlog_bytes,
            proposals_pending: self.proposers.count(),
            elections: self.elections,
            leader_changes: self.leader_changes,
            removed: self.membership.is_removed(),
            lagging: self.node.health.reason(),
            ..NodeView::default()
        };
        let own = [self.integrity.fenced(), self.integrity.stopped()].into_iter().flatten().map(str::to_owned);
        view.alerts = own.chain(self.node.alerts.iter().cloned()).chain(self.node.peers.alerts()).collect();
        view.alerts.extend(self.compaction.alert(self.node.now_us));
        view.alerts.extend(self.wall_jump.alert(&self.node.config.node_id));
        view.alerts.extend(self.slow_syncs.is_disk_slow().then(|| slow_syncs::alert(&self.node.config.node_id)));
        let Some(consensus) = &self.node.consensus else {
            view.waiting = waiting_reason(&self.node.config, &self.empty_peers, &self.node.identity);
            return view;
        };
        let leader = consensus.leader();
        view.role = consensus.role().name();
        view.term = consensus.term();
        view.leader = self.node.peers.node_id(leader).map(str::to_owned);
        view.leader_is_self = leader == self.node.identity.raft_id && self.is_leader();
        view.commit_index = consensus.commit_index();
        view.last_index = consensus.last_index();
        view.base_index = consensus.base().0;
        view.entry_reads = consensus.entry_reads();
        view.log_bytes = self.compaction.log_bytes();
        let voters = &consensus.configuration().voters;
        let reachable = self.node.peers.reachable(voters, self.node.identity.raft_id, self.node.now_us);
        let outgoing = &consensus.configuration().voters_outgoing;
        let reachable_outgoing = self.node.peers.reachable(outgoing, self.node.identity.raft_id, self.node.now_us);
        view.voters = voters.len() as u32;
        view.others_capacity_bytes = self.node.peers.least_capacity(voters, self.node.now_us);
        view.unreached_by = self.node.peers.unheard_but_alive(voters, self.node.identity.raft_id, self.node.now_us);
        view.has_quorum = leader != 0 && reachable > voters.len() / 2;
        // A joint configuration needs a majority of both the old and the new voters.
        view.has_quorum &= outgoing.is_empty() || reachable_outgoing > outgoing.len() / 2;
        self.membership_view(&mut view);
        view.members = self.member_views(consensus, leader);
        view.voters_healthy = count_healthy(&view.members, voters);
        let moved = self.node.peers.moved(self.membership.moved(), self.node.now_us);
        for member in &mut view.members {
            member.new_address = moved.get(&member.node_id).cloned().unwrap_or_default();
        }
        view.alerts.extend(moves::alert(&moved));
        view.alerts.extend(version::alert(&self.node, &self.observers));
        view
    }

    fn membership_view(&self, view: &mut NodeView) {
        let Some(consensus) = &self.node.consensus else { return };
        let configuration = consensus.configuration();
        // Show the Raft id if no node name is known for it. Either the id belongs to a data directory that was lost, or this node
        // has not yet applied the entry that added the member.
        let name = |id: &u64| self.node.peers.node_id(*id).map_or_else(|| format!("{id:016x}"), str::to_owned);
        let names = |ids: &[u64]| ids.iter().map(name).collect();
        view.voter_names = names(&configuration.voters);
        view.learner_names = names(&configuration.learners);
        view.outgoing_names = names(&configuration.voters_outgoing);
        let waits = self.node.peers.members().iter().filter(|m| m.state != MemberState::Active);
        view.changes = waits.map(|m| (m.node_id.clone(), self.membership.progress_of(m, &self.node))).collect();
    }

    fn verify_view(&self) -> Option<VerifyView> {
        let round = self.integrity.verifies.newest()?;
        let voters = &self.node.consensus.as_ref()?.configuration().voters;
        let complete = round.is_complete(&self.node.members_with_log());
        let sound = round.results.keys().map(|id| (*id, round.is_sound(*id, voters))).collect();
        Some(VerifyView { round: round.clone(), complete, sound })
    }

    fn member_views(&self, consensus: &Consensus, leader: u64) -> Vec<MemberView> {
        let own = self.node.peers.members().iter().find(|m| m.raft_id == self.node.identity.raft_id);
        let lagging = if self.integrity.fenced().is_none() { self.node.health.reason() } else { "" };
        let own_view = MemberView {
            node_id: self.node.config.node_id.clone(),
            raft_id: self.node.identity.raft_id,
            address: own.map(|m| m.address.clone()).unwrap_or_default(),
            http_address: self.node.config.http_address.clone(),
            role: consensus.role().name(),
            status: match self.integrity.fenced() {
                Some(_) => "damaged",
                None => reachable_status(lagging, own.map_or(DrainState::None, |m| m.drain)),
            },
            lagging: lagging.to_owned(),
            new_address: String::new(),
            match_index: Some(self.node.applied_index),
            lag: None,
            parent: None,
            heard_wall_us: self.node.wall_us,
            load_bp: self.node.load_bp,
            agents: Some(self.leases.live_agents() as u32),
            version: self.node.config.version.clone(),
            clock_skew_us: Some(0),
            wanted_role: "",
            state: "",
            hash: Some((self.node.applied_index, self.node.hash, true)),
        };
        let progress = consensus.progress();
        let last_index = consensus.last_index();
        let mut views = self.node.peers.views(self.node.identity.raft_id, &own_view, self.node.now_us);
        for (view, member) in views.iter_mut().zip(self.node.peers.members()) {
            view.wanted_role = member.role.name();
            view.state = member.state.name();
            if consensus.configuration().learners.contains(&member.raft_id) {
                view.role = Role::Learner.name();
            }
            if member.role == MemberRole::Observer {
                self.observers.show(&self.node, view, member);
                view.lag = view.match_index.map(|m| last_index.saturating_sub(m));
                continue;
            }
            if view.raft_id == leader {
                view.role = Role::Leader.name();
            } else if view.role == Role::Leader.name() {
                // The role comes from the member's last report, which a former leader cannot update while it is down.
                view.role = Role::Follower.name();
            }
            if self.is_leader()
                && let Some(p) = progress.iter().find(|p| p.raft_id == view.raft_id)
            {
                view.match_index = Some(p.match_index);
            }
            view.lag = view.match_index.map(|m| last_index.saturating_sub(m));
            if view.raft_id != self.node.identity.raft_id {
                view.hash = self.node.peers.hashes.compared(view.raft_id);
            }
        }
        views
    }
}
