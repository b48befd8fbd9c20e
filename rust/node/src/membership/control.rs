//! The leader's membership controller. It adds, promotes, replaces and removes cluster members, one step at a time.
//!
//! It proposes nothing until the first entry of the leader's term is applied, or while one of its own changes or commands is in
//! flight.

use std::collections::BTreeSet;

use codec::command::{AdmitMember, Body, SettleMember, SwapVoter};
use codec::log::{Bootstrap, BootstrapMember};
use codec::peer::{Lane, PeerBody, Welcome};
use codec::row::{MemberRole, MemberState};
use consensus::Consensus;

use super::{MembershipHandler, ids};
use crate::effect::Effect;
use crate::event::{Member, Micros};
use crate::membership::plan::{MemberProgress, NextStep, is_settled, next_step};

/// How often the leader resends the member list to a joining member, until that member has reached its requested role.
const WELCOME_US: Micros = 500_000;
/// Delay before a leadership transfer is retried. It is about one election timeout.
const HAND_OVER_US: Micros = 1_000_000;

impl MembershipHandler<'_> {
    /// Takes the next step of a pending membership change, if there is one. Called on every tick once the leader has applied an
    /// entry of its own term.
    pub(crate) fn lead(&mut self) {
        let since_us = *self.membership.since_us.get_or_insert(self.node.now_us);
        self.welcome_members();
        self.refuse_doubted();
        let Some(consensus) = &self.node.consensus else { return };
        let learners = &consensus.configuration().learners;
        let progress: Vec<_> = consensus.progress().into_iter().filter(|p| learners.contains(&p.raft_id)).collect();
        let round_us = self.node.config.consensus.election_ticks_min as u64 * self.node.config.tick_us;
        self.membership.catch_up(&progress, consensus.last_index(), self.node.now_us, round_us);
        let busy = self.node.applied_index < self.membership.asked_index || self.leader.has_own_member_command();
        if busy {
            return;
        }
        if let Some(body) = self.member_command(since_us) {
            self.leader.push(body);
            return;
        }
        if !self.begins_with_a_snapshot() {
            self.change_configuration();
        }
    }

    /// Makes sure that new members start from a snapshot if they cannot build the state from the whole log. To force that, the
    /// first log entry is truncated. Returns true while this is still in progress.
    ///
    /// The rows of a restored backup are not in the log. If the cluster's first machine version is unknown, a member would replay
    /// the log with the wrong rules (invariants.md: version-gates-apply).
    fn begins_with_a_snapshot(&mut self) -> bool {
        let needs_snapshot = self.node.identity.bootstrap.as_ref().is_some_and(|b| b.seed.is_some() || b.machine_version == 0);
        let joins = self.node.peers.members().iter().any(|m| m.state == MemberState::Joining && m.raft_id != 0);
        let Some(consensus) = self.node.consensus.as_mut().filter(|c| needs_snapshot && joins && c.base().0 == 0) else {
            return false;
        };
        if self.compaction.flushed_index() >= 1 && consensus.last_index() > 1 {
            consensus.truncate_prefix(1);
            self.compaction.truncated(1);
            self.node.effects.push(Effect::Truncate { base_index: 1 });
        } else if self.compaction.flush_now() {
            self.node.effects.push(Effect::Flush);
        }
        true
    }

    fn welcome_members(&mut self) {
        if self.node.now_us < self.membership.welcome_at_us {
            return;
        }
        self.membership.welcome_at_us = self.node.now_us + WELCOME_US;
        let members = self.node.peers.members();
        // A learner can be marked as active before it has received the `Welcome` message. Keep sending the message while the
        // learner reports that it belongs to no cluster.
        let stranger = |m: &Member| self.membership.strangers.get(&m.node_id).is_some_and(|s| s.raft_id == m.raft_id);
        let waits = |m: &Member| m.state == MemberState::Joining || stranger(m);
        let joins = |m: &&Member| waits(m) && m.raft_id != 0 && m.raft_id != self.node.identity.raft_id;
        let to: Vec<u64> = members.iter().filter(joins).map(|m| m.raft_id).filter(|id| self.node.peers.is_up(*id)).collect();
        if to.is_empty() {
            return;
        }
        // A new member normally builds its initial rows from the cluster's first configuration. That is impossible in a cluster
        // restored from a backup, so send only the cluster id. The member then starts from a snapshot.
        let own =
            self.node.identity.bootstrap.clone().filter(|b| b.cluster_id == self.node.identity.cluster_id && b.seed.is_none());
        let bootstrap = own.unwrap_or(Bootstrap { cluster_id: self.node.identity.cluster_id, ..Bootstrap::default() });
        let as_known =
            |m: &Member| BootstrapMember { node_id: m.node_id.clone(), raft_id: m.raft_id, address: m.address.clone() };
        let welcome = Welcome {
            raft_id: 0,
            bootstrap: Some(bootstrap),
            members: members.iter().filter(|m| m.role != MemberRole::Observer).map(as_known).collect(),
        };
        for raft_id in to {
            self.node.send(raft_id, Lane::Control, PeerBody::Welcome(Welcome { raft_id, ..welcome.clone() }));
        }
    }

    /// Returns the next membership command, which admits a connected node, marks a finished change as complete, or replaces an
    /// unreachable voter with a learner.
    fn member_command(&self, since_us: Micros) -> Option<Body> {
        let consensus = self.node.consensus.as_ref()?;
        let members = self.node.peers.members();
        let known = if self.membership.strangers.is_empty() { BTreeSet::new() } else { ids(members) };
        for member in members {
            let Some(stranger) = self.membership.strangers.get(&member.node_id) else { continue };
            if stranger.is_too_old(self.node) {
                continue;
            }
            let invited = member.state == MemberState::Joining && member.raft_id == 0;
            // `retired` lists the Raft ids that the node had before its data directory was damaged. An id of 0 means that the old
            // id was unreadable, and the node is then matched by name only.
            let said = stranger.retired.contains(&member.raft_id) || stranger.retired.last() == Some(&0);
            let retired = said && member.raft_id != 0 && member.state != MemberState::Leaving;
            if (invited || retired || member.state == MemberState::Replacing) && !known.contains(&stranger.raft_id) {
                let retires = if retired { member.raft_id } else { 0 };
                let node_id = member.node_id.clone();
                return Some(Body::AdmitMember(AdmitMember { node_id, raft_id: stranger.raft_id, retires }));
            }
        }
        let waits = |m: &&Member| matches!(m.state, MemberState::Joining | MemberState::Leaving);
        if consensus.may_change()
            && let Some(done) = members.iter().filter(waits).find(|m| self.may_settle(m, consensus))
        {
            let (node_id, raft_id) = (done.node_id.clone(), done.raft_id);
            let (state, role) = (done.state as i32, done.role as i32);
            return Some(Body::SettleMember(SettleMember { node_id, raft_id, state, role }));
        }
        self.spare_for_a_silent_voter(since_us)
    }

    /// Returns true if a member's change is complete. A learner must also have caught up, unless it is unreachable, as a demoted
    /// voter may be.
    fn may_settle(&self, member: &Member, consensus: &Consensus) -> bool {
        let learns = member.state == MemberState::Joining && member.role == MemberRole::Learner;
        let caught_up = || self.membership.catching.get(&member.raft_id).is_some_and(|c| c.caught_up);
        let silent = || !self.node.peers.fresh(member.raft_id, self.node.now_us);
        is_settled(member, consensus.configuration()) && (!learns || caught_up() || silent())
    }

    /// Returns a command that swaps a voter that has been unreachable for `replace_dead_ms` with an active, caught-up learner.
    /// Only one swap runs at a time.
    fn spare_for_a_silent_voter(&self, since_us: Micros) -> Option<Body> {
        let limit_us = self.node.config.replace_dead_ms * 1_000;
        let members = self.node.peers.members();
        if limit_us == 0 || members.iter().any(|m| !m.replaces.is_empty()) {
            return None;
        }
        let at_rest = |m: &Member| m.state == MemberState::Active;
        let silent = |m: &&Member| {
            let heard_us = self.node.peers.heard_at_us(m.raft_id).unwrap_or(0).max(since_us);
            let due = self.node.now_us >= heard_us + limit_us;
            at_rest(m) && m.role == MemberRole::Voter && m.raft_id != self.node.identity.raft_id && due
        };
        let voter = members.iter().find(silent)?;
        let known = self.known();
        let ready = |id: u64| known.caught_up.contains(&id) && known.alive.contains(&id);
        let learner = members.iter().find(|m| at_rest(m) && m.role == MemberRole::Learner && ready(m.raft_id))?;
        Some(Body::SwapVoter(SwapVoter { learner: learner.node_id.clone(), voter: voter.node_id.clone() }))
    }

    fn known(&self) -> MemberProgress {
        let caught_up = self.membership.catching.iter().filter(|(_, c)| c.caught_up).map(|(id, _)| *id).collect();
        let alive = self.node.peers.alive(self.node.identity.raft_id, self.node.now_us).into_iter().collect();
        MemberProgress { alive, caught_up }
    }

    fn change_configuration(&mut self) {
        let known = self.known();
        let (own, now_us) = (self.node.identity.raft_id, self.node.now_us);
        let Some(consensus) = self.node.consensus.as_mut().filter(|c| c.may_change()) else { return };
        // Errors can be ignored. The next configuration change is recomputed from the stored state on every tick, so a failed one
        // is proposed again.
        match next_step(self.node.peers.members(), consensus.configuration(), &known, own) {
            NextStep::Nothing => {}
            NextStep::Leave => drop(consensus.leave_joint()),
            NextStep::Change(changes) => drop(consensus.change_members(&changes)),
            NextStep::HandOver if now_us < self.membership.hand_over_at_us => {}
            NextStep::HandOver => {
                let stays =
                    |id: &u64| self.node.peers.members().iter().any(|m| m.raft_id == *id && m.state != MemberState::Leaving);
                if let Some(to) = self.node.most_caught_up_of(stays)
                    && let Some(consensus) = &mut self.node.consensus
                {
                    consensus.transfer_leader(to);
                    // Delay the next try only if a transfer has started. Raft periodically clears the flags that mark voters as
                    // active. If failed searches were delayed too, each might run just after the flags were cleared and never
                    // find a voter.
                    self.membership.hand_over_at_us = now_us + HAND_OVER_US;
                }
            }
        }
    }
}
