//! Read-only accessors for a member's role, log indexes and configuration, and for the progress of its peers.

use codec::log::ConfState;
use raft::StateRole;

use super::Consensus;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
}

impl Role {
    /// Returns the name that the API uses for this role.
    pub fn name(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
        }
    }
}

/// Replication progress of one peer, as tracked by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub raft_id: u64,
    pub match_index: u64,
    /// Whether the leader received a message from the peer within the last check-quorum interval.
    pub recently_active: bool,
    pub snapshotting: bool,
    /// Whether the peer is receiving new entries as they are appended, rather than being probed or sent a snapshot.
    pub replicating: bool,
}

impl Consensus {
    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.configuration.learners.contains(&self.raft_id) => Role::Learner,
            StateRole::Follower => Role::Follower,
        }
    }

    pub fn raft_id(&self) -> u64 {
        self.raft_id
    }

    /// Returns the Raft id of the leader, or 0 if no leader is known.
    pub fn leader(&self) -> u64 {
        self.raw.raft.leader_id
    }

    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    /// Returns the index of the last durable entry in this member's own log.
    pub fn persisted_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    /// Returns the age in ticks of the oldest write that is not synced yet, if there is one.
    pub fn sync_wait_ticks(&self) -> Option<usize> {
        self.unpersisted.front().map(|oldest| self.ticks - oldest.tick)
    }

    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    /// Returns the index and term of the position just before the first log entry.
    pub fn base(&self) -> (u64, u64) {
        self.raw.store().base()
    }

    pub fn configuration(&self) -> &ConfState {
        &self.configuration
    }

    /// Returns whether a leadership transfer is in progress.
    pub fn transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Returns whether the leader has committed an entry in its own term. Reads and policy decisions wait for this.
    pub fn committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Returns the randomized election timeout of the current term, in ticks.
    pub fn election_timeout_ticks(&self) -> usize {
        self.raw.raft.randomized_election_timeout()
    }

    /// Returns the progress of every member, sorted by Raft id. The result is only meaningful on the leader.
    pub fn progress(&self) -> Vec<PeerProgress> {
        let last_index = self.last_index();
        let mut all: Vec<_> = self
            .raw
            .raft
            .prs()
            .iter()
            .map(|(id, progress)| PeerProgress {
                raft_id: *id,
                match_index: progress.matched,
                recently_active: *id == self.raft_id || progress.recent_active,
                snapshotting: progress.state == raft::ProgressState::Snapshot,
                // After sending a snapshot, raft-rs keeps the peer in the `Probe` state until the next entry is appended. Count
                // such a peer as replicating if it already has the whole log.
                replicating: *id == self.raft_id
                    || progress.state == raft::ProgressState::Replicate
                    || (progress.state == raft::ProgressState::Probe && progress.matched >= last_index),
            })
            .collect();
        all.sort_unstable_by_key(|p| p.raft_id);
        all
    }
}
