//! Changes the Raft configuration, one change at a time (Raft thesis §4.1, and §4.3 for joint consensus;
//! invariants.md: one-configuration-change).
//!
//! A change of a single member takes effect directly. A change of several members goes through a joint configuration, which lasts
//! until this leader or a later one calls [`Consensus::leave_joint`]. raft-rs could leave the joint configuration automatically.
//! We do not use that feature, because tests could not pause or inject bugs at that point.

use codec::log::ConfState;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

use crate::core::{Consensus, Role};
use crate::error::ConsensusError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a voter, or promotes a learner to voter.
    AddVoter(u64),
    /// Adds a learner, or demotes a voter to learner.
    AddLearner(u64),
    Remove(u64),
}

impl MemberChange {
    fn single(self) -> ConfChangeSingle {
        let (kind, node_id) = match self {
            MemberChange::AddVoter(id) => (ConfChangeType::AddNode, id),
            MemberChange::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
            MemberChange::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        ConfChangeSingle { change_type: kind, node_id, ..Default::default() }
    }
}

/// Returns whether the configuration is joint, meaning that decisions need a majority of both the old and the new voters.
pub fn is_joint(configuration: &ConfState) -> bool {
    !configuration.voters_outgoing.is_empty()
}

/// Returns whether `raft_id` is in the configuration, in any role.
pub fn has_member(configuration: &ConfState, raft_id: u64) -> bool {
    let ConfState { voters, learners, voters_outgoing, learners_next, .. } = configuration;
    [voters, learners, voters_outgoing, learners_next].into_iter().any(|ids| ids.contains(&raft_id))
}

impl Consensus {
    /// Returns whether a configuration change may be proposed now.
    ///
    /// This member must be the leader, must have applied the previous change, and must have committed an entry in its own term.
    /// The last condition avoids the known bug in single-server changes (raft-dev, 2015-07-10).
    pub fn may_change(&self) -> bool {
        let raft = &self.raw.raft;
        let settled = raft.commit_to_current_term() || mutant::active("conf-change-before-noop");
        let idle = !raft.has_pending_conf() || mutant::active("two-conf-changes");
        self.role() == Role::Leader && settled && idle && !self.transferring()
    }

    /// Proposes the membership changes in a single log entry, using a joint configuration if there are several.
    ///
    /// Success does not mean that the entry will be committed. Check [`Consensus::configuration`] later to find out.
    ///
    /// # Errors
    /// Fails if [`Consensus::may_change`] is false, the current configuration is joint, or the uncommitted log is full.
    pub fn change_members(&mut self, changes: &[MemberChange]) -> Result<(), ConsensusError> {
        if changes.is_empty() || is_joint(self.configuration()) {
            return Err(ConsensusError::ProposalDropped(
                "the change is empty, or the previous membership change is still in its joint phase".into(),
            ));
        }
        let transition = match changes.len() {
            1 => ConfChangeTransition::Auto,
            _ => ConfChangeTransition::Explicit,
        };
        let changes: Vec<_> = changes.iter().map(|change| change.single()).collect();
        self.propose_change(ConfChangeV2 { transition, changes: changes.into(), ..Default::default() })
    }

    /// Proposes to leave the joint configuration.
    ///
    /// # Errors
    /// Fails if [`Consensus::may_change`] is false, the current configuration is not joint, or the uncommitted log is full.
    pub fn leave_joint(&mut self) -> Result<(), ConsensusError> {
        if !is_joint(self.configuration()) {
            return Err(ConsensusError::ProposalDropped("there is no joint configuration to leave".into()));
        }
        self.propose_change(ConfChangeV2::default())
    }

    fn propose_change(&mut self, change: ConfChangeV2) -> Result<(), ConsensusError> {
        if self.role() != Role::Leader {
            return Err(ConsensusError::NotLeader);
        }
        if !self.may_change() {
            return Err(ConsensusError::ProposalDropped("another membership or leadership change is in progress".into()));
        }
        self.raw.propose_conf_change(Vec::new(), change).map_err(|e| ConsensusError::ProposalDropped(e.to_string()))
    }

    /// Makes the leader step down if it is no longer a voter, which raft-rs does not do by itself. A leader that is being removed
    /// keeps leading during the joint configuration, because its vote still counts there.
    pub(crate) fn step_down_if_removed(&mut self) {
        let ConfState { voters, voters_outgoing, .. } = self.configuration();
        let votes = voters.contains(&self.raft_id()) || voters_outgoing.contains(&self.raft_id());
        if !votes && self.role() == Role::Leader && !mutant::active("removed-leader-leads") {
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
        }
    }
}
