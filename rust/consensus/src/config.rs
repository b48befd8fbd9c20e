//! Settings for Raft.
//!
//! The defaults of raft-rs are unsuitable under load. They limit neither the total size of uncommitted entries nor the size of
//! the committed entries returned at once. They also disable Raft's pre-vote and check-quorum features
//! (invariants.md: pre-vote-and-check-quorum).

use thiserror::Error;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusConfig {
    /// Minimum election timeout in ticks. This is also the check-quorum interval.
    pub election_ticks_min: usize,
    /// Maximum election timeout in ticks (exclusive). A new random timeout is chosen for each term.
    pub election_ticks_max: usize,
    pub heartbeat_ticks: usize,
    /// Maximum total size of the entries in one append message.
    pub message_bytes_max: u64,
    /// Maximum number of unacknowledged append messages per follower.
    pub inflight_max: usize,
    /// Maximum total size of uncommitted proposals. Further proposals are rejected.
    pub uncommitted_bytes_max: u64,
    /// Maximum total size of the committed entries that one call to `Consensus::ready` returns.
    pub committed_bytes_per_round_max: u64,
    /// Maximum total size of the applied entries that stay in memory for followers that lag slightly.
    pub tail_bytes_max: usize,
    /// Seed for the random election timeouts. It should differ for each member and each process.
    pub seed: u64,
}

impl Default for ConsensusConfig {
    fn default() -> Self {
        Self {
            election_ticks_min: 50,
            election_ticks_max: 100,
            heartbeat_ticks: 10,
            message_bytes_max: 1 << 20,
            inflight_max: 8,
            uncommitted_bytes_max: 64 << 20,
            committed_bytes_per_round_max: 4 << 20,
            tail_bytes_max: 8 << 20,
            seed: 0,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    pub field: &'static str,
    pub problem: String,
}

impl ConsensusConfig {
    /// Checks that every setting is in range and consistent with the related settings.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let fail = |field, problem: String| Err(ConfigError { field, problem });
        if self.heartbeat_ticks == 0 {
            return fail("heartbeat_ticks", "must be at least 1".into());
        }
        if self.election_ticks_min < 3 * self.heartbeat_ticks {
            return fail(
                "election_ticks_min",
                format!("must be at least three times heartbeat_ticks, so {} or more", 3 * self.heartbeat_ticks),
            );
        }
        if self.election_ticks_max <= self.election_ticks_min {
            return fail("election_ticks_max", format!("must be greater than election_ticks_min ({})", self.election_ticks_min));
        }
        if !(1 << 10..=16 << 20).contains(&self.message_bytes_max) {
            return fail("message_bytes_max", "must be between 1 KiB and 16 MiB".into());
        }
        if self.inflight_max == 0 || self.inflight_max > 256 {
            return fail("inflight_max", "must be between 1 and 256".into());
        }
        if self.uncommitted_bytes_max < 2 * self.message_bytes_max {
            return fail("uncommitted_bytes_max", "must be at least twice message_bytes_max".into());
        }
        Ok(())
    }

    pub(crate) fn raft(&self, raft_id: u64, applied: u64) -> raft::Config {
        let read_only_option = match mutant::active("lease-read") {
            true => raft::ReadOnlyOption::LeaseBased,
            false => raft::ReadOnlyOption::Safe,
        };
        raft::Config {
            id: raft_id,
            election_tick: self.election_ticks_min,
            min_election_tick: self.election_ticks_min,
            max_election_tick: self.election_ticks_max,
            heartbeat_tick: self.heartbeat_ticks,
            applied,
            max_size_per_msg: self.message_bytes_max,
            max_inflight_msgs: self.inflight_max,
            check_quorum: true,
            pre_vote: true,
            read_only_option,
            skip_bcast_commit: false,
            // Keep `batch_append` off. In raft-rs 0.7.0, it adds entries to an earlier empty append message that refers to a
            // different log position. The follower then acknowledges entries that it does not have (tests/append_shape.rs). Our
            // `coalesce` function merges append messages instead.
            batch_append: mutant::active("append-joined-blindly"),
            priority: 0,
            max_uncommitted_size: self.uncommitted_bytes_max,
            max_committed_size_per_ready: self.committed_bytes_per_round_max,
        }
    }
}
