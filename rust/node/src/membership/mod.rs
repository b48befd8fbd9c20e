//! Membership: which peers a node knows, connects to and rejects, and the callers that wait for a membership change.
//!
//! Three things must stay consistent (docs/internals/architecture.md, "Membership"):
//! * The member rows in the state, which record the requested members and their roles.
//! * The Raft configuration, which is changed by its own log entries.
//! * The node identities, one of which is generated for each data directory.
//!
//! The leader compares them and takes one step at a time (see `control`). Any later leader would take the same step from the same
//! rows and configuration.
//!
//! Invariants:
//! * A node is admitted only if its data directory belongs to no cluster. It keeps the Raft id that was generated for that
//!   directory.
//! * A Raft id that was removed from the member rows is rejected permanently.

mod control;
mod dialing;
pub(crate) mod moves;
pub(crate) mod peers;
mod plan;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use codec::command::Body;
use codec::log::{BootstrapMember, Identity};
use codec::peer::Hello;
use codec::row::MemberState;
use consensus::{Consensus, PeerProgress, has_member};

use crate::compaction::Compaction;
use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::{Member, Micros, Token};
use crate::membership::moves::{Endpoint, Moves};
use crate::reads::{Reader, Reads};

/// Number of recently removed Raft ids that are remembered and rejected when they reconnect.
const REFUSED_MAX: usize = 1_024;
/// Maximum number of tracked peers that are connected but belong to no cluster.
const STRANGERS_MAX: usize = 1_024;

/// Tracks a learner's progress in rounds (Raft thesis §4.2.1). A round's target is the last log index at its start. The learner
/// has caught up when a round takes at most one election timeout.
struct Catching {
    target: u64,
    since_us: Micros,
    caught_up: bool,
}

struct Waiter {
    token: Token,
    node_id: String,
    deadline_us: Micros,
}

#[derive(Default)]
pub struct Membership {
    /// Connected peers that belong to no cluster, keyed by name.
    strangers: BTreeMap<String, Stranger>,
    waiters: Vec<Waiter>,
    refused: VecDeque<u64>,
    /// The peers that this node connects to. Until the first choice is made, those are the peers in the settings.
    dialed: Option<Vec<Endpoint>>,
    moves: Moves,
    /// The member list sent by the leader that admitted this node. It is used to find peers until this node's own state lists the
    /// node as a member.
    welcomed: Vec<BootstrapMember>,
    leaderless_since_us: Option<Micros>,
    /// The cluster has removed this node.
    removed: bool,
    /// When this node started acting as leader. This field and the following ones are reset when leadership changes.
    since_us: Option<Micros>,
    /// Peers that claim to be members but are not in the stored member list, and when they were first seen.
    doubted: BTreeMap<u64, Micros>,
    catching: BTreeMap<u64, Catching>,
    /// Index of the last log entry when the leader last proposed a membership command. It proposes no further change until that
    /// index is applied.
    asked_index: u64,
    welcome_at_us: Micros,
    hand_over_at_us: Micros,
}

struct Stranger {
    raft_id: u64,
    /// The peer's earlier Raft ids, whose data directories were lost.
    retired: Vec<u64>,
    machine_version_max: u32,
}

impl Stranger {
    /// Returns true if the peer's release cannot apply the cluster's log. As a voter, it could cost the cluster its majority.
    fn is_too_old(&self, node: &Node) -> bool {
        self.machine_version_max < node.machine_version
    }
}

impl Membership {
    /// Resets the leader's state after a change of leadership.
    pub fn stop_leading(&mut self) {
        (self.since_us, self.asked_index, self.welcome_at_us, self.hand_over_at_us) = (None, 0, 0, 0);
        self.catching.clear();
        self.doubted.clear();
    }

    /// Returns the addresses from the settings that this node uses in place of the stored ones.
    pub(crate) fn moved(&self) -> &[Endpoint] {
        self.moves.moved()
    }

    pub fn is_removed(&self) -> bool {
        self.removed
    }

    /// Records that the leader's membership commands were appended at or before `last_index`.
    pub fn asked(&mut self, last_index: u64) {
        self.asked_index = last_index;
    }

    pub(super) fn is_refused(&self, raft_id: u64) -> bool {
        self.refused.contains(&raft_id)
    }

    /// Stores the member list sent by the leader that admitted this node.
    pub(super) fn welcomed(&mut self, members: Vec<BootstrapMember>) {
        self.welcomed = members;
    }

    fn met(&mut self, hello: &Hello) {
        if hello.cluster_id == 0 && (self.strangers.len() < STRANGERS_MAX || self.strangers.contains_key(&hello.node_id)) {
            let stranger = Stranger {
                raft_id: hello.raft_id,
                retired: hello.retired.clone(),
                machine_version_max: hello.machine_version_max,
            };
            self.strangers.insert(hello.node_id.clone(), stranger);
        } else {
            self.gone(hello.raft_id);
        }
    }

    /// Describes the progress of a member's membership change, for operators.
    pub(crate) fn progress_of(&self, member: &Member, node: &Node) -> String {
        let awaits_a_node = member.raft_id == 0 || member.state == MemberState::Replacing;
        if awaits_a_node && self.strangers.get(&member.node_id).is_some_and(|stranger| stranger.is_too_old(node)) {
            return format!(
                "waiting for the node to be upgraded, because it does not support machine version {}",
                node.machine_version
            );
        }
        node.progress_of(member)
    }

    pub fn gone(&mut self, raft_id: u64) {
        self.strangers.retain(|_, s| s.raft_id != raft_id);
    }

    fn catch_up(&mut self, learners: &[PeerProgress], last_index: u64, now_us: Micros, round_us: Micros) {
        self.catching.retain(|id, _| learners.iter().any(|p| p.raft_id == *id));
        for learner in learners {
            let begun = Catching { target: last_index, since_us: now_us, caught_up: false };
            let catching = self.catching.entry(learner.raft_id).or_insert(begun);
            let took_us = now_us.saturating_sub(catching.since_us);
            if !learner.replicating {
                *catching = Catching { target: last_index, since_us: now_us, caught_up: false };
            } else if learner.match_index >= catching.target {
                *catching = Catching { target: last_index, since_us: now_us, caught_up: took_us <= round_us };
            } else if took_us > round_us {
                catching.caught_up = false;
            }
        }
    }
}

/// Returns true for the membership commands that only the leader proposes, one at a time.
pub fn is_own_command(body: &Body) -> bool {
    matches!(body, Body::AdmitMember(_) | Body::SettleMember(_) | Body::SwapVoter(_))
}

/// Returns a membership command's list of live members, which the leader fills in when it packs the command.
pub fn alive_in(body: &mut Body) -> Option<&mut Vec<u64>> {
    match body {
        Body::AddMember(c) => Some(&mut c.alive),
        Body::RemoveMember(c) => Some(&mut c.alive),
        Body::ReplaceMember(c) => Some(&mut c.alive),
        _ => None,
    }
}

/// Returns the message that a node logs when it learns that the cluster has removed it.
pub fn removed_reason(identity: &Identity, node_id: &str) -> String {
    let Identity { raft_id, cluster_id, .. } = identity;
    format!(
        "this node (raft id {raft_id:016x}) was removed from cluster {cluster_id:016x}. Its data directory was left \
         unchanged but cannot be used in the cluster again. To rejoin, start the node with an empty directory and run \
         `taskquorum cluster add {node_id}`, which an observer does not need"
    )
}

fn ids(members: &[Member]) -> BTreeSet<u64> {
    members.iter().flat_map(|m| std::iter::once(m.raft_id).chain(m.replaces.iter().copied())).filter(|id| *id != 0).collect()
}

/// Borrows the membership state and the other parts of the driver that membership changes affect.
pub(super) struct MembershipHandler<'d> {
    pub(super) node: &'d mut Node,
    pub(super) membership: &'d mut Membership,
    pub(super) leader: &'d mut Leader,
    pub(super) reads: &'d mut Reads,
    pub(super) compaction: &'d mut Compaction,
}

impl MembershipHandler<'_> {
    // ---- known, dialed and rejected peers ----------------------------------------------------

    /// Handles a new connection from a peer. Returns false if the peer connected only to report that this node was removed from
    /// the cluster.
    pub(super) fn meet(&mut self, hello: &Hello) -> bool {
        if hello.you_were_removed {
            let own = [0, hello.cluster_id].contains(&self.node.identity.cluster_id) && hello.cluster_id != 0;
            if own {
                self.removed();
            }
            return false;
        }
        self.membership.met(hello);
        // Skip observers, which are the peers with `duplex` set. They may know the cluster id before they are registered as
        // members.
        if hello.cluster_id != 0 && hello.cluster_id == self.node.identity.cluster_id && !hello.duplex {
            self.refuse_unknown(hello.raft_id);
        }
        true
    }

    fn removed(&mut self) {
        self.membership.removed = true;
        for waiter in std::mem::take(&mut self.membership.waiters) {
            let done = waiter.node_id == self.node.config.node_id;
            let detail = if done {
                "removed"
            } else {
                "the node that handled this request was removed from the cluster. Check the progress on another node"
            };
            self.node.complete_task(waiter.token, done, detail);
        }
        let reason = removed_reason(&self.node.identity, &self.node.config.node_id);
        self.node.effects.push(Effect::Removed { reason });
    }

    /// On the leader, starts rejecting a peer that claims to be a member but is not in the stored member list. A node is always
    /// added to that list before it joins, so this peer must have been removed.
    pub(super) fn refuse_unknown(&mut self, raft_id: u64) {
        let Some(consensus) = &self.node.consensus else { return };
        // This runs for every Raft message, so check the configuration first and do not allocate.
        let has_row = || self.node.peers.members().iter().any(|m| m.raft_id == raft_id || m.replaces.contains(&raft_id));
        let known = has_member(consensus.configuration(), raft_id) || has_row();
        if !known && self.leader.is_established() && self.node.is_leader() {
            // Confirm leadership before rejecting. This leader may have been deposed, and its successor may have admitted the
            // peer.
            if self.membership.doubted.len() < REFUSED_MAX {
                self.membership.doubted.entry(raft_id).or_insert(self.node.now_us);
            }
            self.reads.wait(Reader::Lease);
        }
    }

    /// Rejects peers that claim to be members but are not in the stored member list, once a majority has confirmed this node's
    /// leadership after they appeared. The confirmation proves that no newer leader has admitted them in the meantime.
    fn refuse_doubted(&mut self) {
        let confirmed_us = self.leader.confirmed_us();
        let sure = |at: &Micros| confirmed_us.is_some_and(|begun| begun >= *at);
        let due: Vec<u64> = self.membership.doubted.iter().filter(|(_, at)| sure(at)).map(|(id, _)| *id).collect();
        for raft_id in due {
            self.membership.doubted.remove(&raft_id);
            let row = ids(self.node.peers.members()).contains(&raft_id);
            if !row && self.node.consensus.as_ref().is_some_and(|c| !has_member(c.configuration(), raft_id)) {
                self.refuse_peer(raft_id);
            }
        }
        if !self.membership.doubted.is_empty() {
            self.reads.wait(Reader::Lease);
        }
    }

    fn refuse_peer(&mut self, raft_id: u64) {
        if self.membership.refused.contains(&raft_id) {
            return;
        }
        if self.membership.refused.len() == REFUSED_MAX {
            self.membership.refused.pop_front();
        }
        self.membership.refused.push_back(raft_id);
        self.node.effects.push(Effect::RefusePeer { raft_id });
    }

    /// Updates the peers after changed member rows were applied, and rejects the removed Raft ids.
    pub(super) fn members_changed(&mut self, members: Vec<Member>) {
        let (before, now) = (ids(self.node.peers.members()), ids(&members));
        self.node.peers.set_members(members);
        self.membership.welcome_at_us = 0;
        for id in before.difference(&now) {
            if *id == self.node.identity.raft_id {
                self.removed();
            } else {
                self.refuse_peer(*id);
            }
        }
        self.dial();
    }

    /// Runs the periodic membership work of every member: reconnects to peers while there is no leader, and times out waiting
    /// callers.
    pub(super) fn tick(&mut self) {
        let leader = self.node.consensus.as_ref().map_or(0, Consensus::leader);
        match (leader, self.membership.leaderless_since_us) {
            (0, None) => self.membership.leaderless_since_us = Some(self.node.now_us),
            (0, Some(_)) => self.dial(),
            (_, None) if self.membership.moves.is_probing() => self.dial(),
            (_, None) => {}
            (_, Some(_)) => {
                self.membership.leaderless_since_us = None;
                self.dial();
            }
        }
        self.answer_awaiting(true);
    }

    // ---- waiting callers ---------------------------------------------------------------------

    pub(super) fn await_member(&mut self, token: Token, node_id: String, deadline_us: Micros) {
        self.membership.waiters.push(Waiter { token, node_id, deadline_us });
        self.answer_awaiting(false);
    }

    /// Responds to the callers that wait for a member which is now active or removed. If `expire` is true, also responds to
    /// callers whose deadline has passed.
    pub(super) fn answer_awaiting(&mut self, expire: bool) {
        if self.membership.waiters.is_empty() {
            return;
        }
        for waiter in std::mem::take(&mut self.membership.waiters) {
            let row = self.node.peers.members().iter().find(|m| m.node_id == waiter.node_id);
            let (done, detail) = match row {
                None => (true, "removed".to_owned()),
                Some(row) => (row.state == MemberState::Active, self.membership.progress_of(row, self.node)),
            };
            if done || (expire && self.node.now_us >= waiter.deadline_us) {
                self.node.complete_task(waiter.token, done, detail);
            } else {
                self.membership.waiters.push(waiter);
            }
        }
    }
}
