//! Settings of one node's driver, checked against each other once.

use consensus::ConsensusConfig;
use thiserror::Error;

/// An agent stops after so much of the lease that it is told.
const FENCE_NUMERATOR: u64 = 3;
const FENCE_DENOMINATOR: u64 = 4;

#[derive(Clone, Debug)]
pub struct Config {
    pub node_id: String,
    /// The Raft address that other nodes dial.
    pub address: String,
    /// HTTP address told to the other nodes.
    pub http_address: String,
    pub version: String,
    /// Names and Raft addresses of the nodes that make up a new cluster, this one among them.
    pub expected_nodes: Vec<(String, String)>,
    /// This node is an observer: the expected nodes are those it asks, and it is none of them.
    pub observer: bool,
    /// The state of the new cluster, if this node was restored from a backup.
    pub seed: Option<codec::log::Seed>,
    /// Drawn at each process start; names the session and seeds every random choice.
    pub incarnation: u64,
    pub consensus: ConsensusConfig,
    pub tick_us: u64,
    /// Ticks reported to Raft at most after a stall.
    pub ticks_after_stall_max: u32,
    /// Lease of an agent at the leader.
    pub lease_ms: u64,
    /// An agent stops its tasks this long after it sent the last answered beat; by itself three quarters of the lease. See
    /// [`Config::told_lease_ms`].
    pub self_fence_ms: Option<u64>,
    /// Beat interval that agents are told.
    pub heartbeat_ms: u64,
    /// A quorum must have answered a round that began this recently for a lease to be extended.
    pub quorum_fresh_ms: u64,
    /// Commands packed into one entry, and their bytes.
    pub entry_commands_max: usize,
    pub entry_bytes_max: usize,
    /// Commands of local callers waiting or under way.
    pub proposals_max: usize,
    /// Flush the state store after this many bytes of log, or when dirty for `flush_dirty_ms`.
    pub flush_log_bytes: u64,
    pub flush_dirty_ms: u64,
    /// Entries kept behind the flushed index for followers that are a little behind: whichever bound is
    /// reached first. A follower that is further behind gets a snapshot.
    pub keep_entries: u64,
    /// Bytes of log kept for the same; four times as many while a snapshot is on its way. A start reads
    /// all of them into memory.
    pub keep_bytes: u64,
    /// A voter that is silent for this long gives its place to a learner that is caught up; 0: never.
    pub replace_dead_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    pub field: &'static str,
    pub problem: String,
}

impl Config {
    /// The defaults, for a node of this name.
    pub fn new(node_id: impl Into<String>, incarnation: u64) -> Self {
        Self {
            node_id: node_id.into(),
            address: String::new(),
            http_address: String::new(),
            version: env!("CARGO_PKG_VERSION").into(),
            expected_nodes: Vec::new(),
            seed: None,
            observer: false,
            incarnation,
            consensus: ConsensusConfig::default(),
            tick_us: 10_000,
            ticks_after_stall_max: 3,
            lease_ms: 4_000,
            self_fence_ms: None,
            heartbeat_ms: 500,
            quorum_fresh_ms: 500,
            entry_commands_max: 4_096,
            entry_bytes_max: 512 << 10,
            proposals_max: 65_536,
            flush_log_bytes: 64 << 20,
            flush_dirty_ms: 30_000,
            keep_entries: 10_000,
            keep_bytes: 128 << 20,
            replace_dead_ms: 60_000,
        }
    }

    /// When an agent stops its tasks, counted from when it sent the last answered beat.
    pub fn self_fence_ms(&self) -> u64 {
        self.self_fence_ms.unwrap_or(self.lease_ms * FENCE_NUMERATOR / FENCE_DENOMINATOR)
    }

    /// The lease that agents are told: they stop after three quarters of it (`pysrc/taskquorum/common/lease.py`), whatever the
    /// leader waits for.
    pub fn told_lease_ms(&self) -> u64 {
        self.self_fence_ms() * FENCE_DENOMINATOR / FENCE_NUMERATOR
    }

    /// Checks each value against its neighbours.
    ///
    /// An agent must have fenced itself before any new leader can hand its task to another one
    /// (invariants.md: fence-before-reassign).
    ///
    /// A leader that is cut off extends no lease once its newest round with a quorum is `quorum_fresh_ms` old, or when it has
    /// stepped down, after two check-quorum intervals at most. Whoever answered that round elects nobody else for an election
    /// timeout, and the next leader waits for a whole lease. Clocks may drift by 1 % over a lease.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let fail = |field, problem: String| Err(ConfigError { field, problem });
        if self.node_id.is_empty() || self.node_id.len() > 255 {
            return fail("node_id", "must have 1 to 255 bytes".into());
        }
        if self.incarnation == 0 {
            return fail("incarnation", "must not be 0".into());
        }
        if self.consensus.validate().is_err() {
            let error = self.consensus.validate().err().map(|e| e.to_string()).unwrap_or_default();
            return fail("consensus", error);
        }
        let election_ms = self.consensus.election_ticks_min as u64 * self.tick_us / 1_000;
        let (fence_ms, drift_ms) = (self.self_fence_ms(), self.lease_ms / 100);
        let last_extended_ms = self.quorum_fresh_ms.min(2 * election_ms);
        let agent_stops_ms = last_extended_ms + fence_ms + drift_ms;
        let task_moves_ms = election_ms + self.lease_ms;
        // The second: the lease runs out under one and the same leader.
        if agent_stops_ms > task_moves_ms || fence_ms + drift_ms > self.lease_ms {
            let most_ms = task_moves_ms.saturating_sub(last_extended_ms).min(self.lease_ms).saturating_sub(drift_ms);
            return match self.self_fence_ms {
                Some(_) => fail(
                    "self_fence_ms",
                    format!(
                        "two agents could work on one task: with a lease_ms of {} it can be {most_ms} at most; leave it out, and it is \
                         three quarters of the lease",
                        self.lease_ms
                    ),
                ),
                None => fail(
                    "quorum_fresh_ms",
                    format!(
                        "two agents could work on one task: with a lease_ms of {} it can be {} at most",
                        self.lease_ms,
                        task_moves_ms - fence_ms - drift_ms
                    ),
                ),
            };
        }
        // One beat may be lost.
        if self.heartbeat_ms * 2 > fence_ms {
            let most_ms = fence_ms / 2;
            return fail("heartbeat_ms", format!("an agent stops {fence_ms} ms after its last answered beat: {most_ms} at most"));
        }
        if self.replace_dead_ms != 0 && self.replace_dead_ms < 4 * election_ms {
            return fail("replace_dead_ms", format!("must be 0, or at least four elections ({} ms)", 4 * election_ms));
        }
        if self.entry_commands_max == 0 || self.entry_bytes_max < 64 << 10 {
            return fail("entry_bytes_max", "an entry must hold one command and 64 KiB".into());
        }
        if self.keep_bytes < 1 << 20 {
            return fail("keep_bytes", "must be at least 1 MiB".into());
        }
        let listed = self.expected_nodes.iter().any(|(name, _)| *name == self.node_id);
        if self.observer && (listed || self.expected_nodes.is_empty()) {
            return fail(
                "cluster",
                format!("an observer names nodes of the cluster to follow, and not itself ({})", self.node_id),
            );
        }
        if !self.observer && !self.expected_nodes.is_empty() && !listed {
            return fail("cluster", format!("must list this node ({})", self.node_id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Config;

    /// Ticks of 10 ms.
    fn config(election_ticks: (usize, usize), heartbeat_ticks: usize, lease_ms: u64) -> Config {
        let mut config = Config::new("a", 1);
        (config.consensus.election_ticks_min, config.consensus.election_ticks_max) = election_ticks;
        config.consensus.heartbeat_ticks = heartbeat_ticks;
        config.lease_ms = lease_ms;
        config
    }

    /// Whatever lease agents are told, they stop after three quarters of it: that is what has to be safe.
    #[test]
    fn the_fence_follows_the_lease_that_agents_are_told() {
        for (lease_ms, fence_ms) in [(4_000, 3_000), (6_000, 4_500), (3_000, 2_250)] {
            let config = config((50, 100), 10, lease_ms);
            assert_eq!((config.self_fence_ms(), config.told_lease_ms()), (fence_ms, lease_ms));
            assert_eq!(config.validate(), Ok(()));
        }
        let earlier = Config { self_fence_ms: Some(3_000), ..config((50, 100), 10, 6_000) };
        assert_eq!((earlier.self_fence_ms(), earlier.told_lease_ms()), (3_000, 4_000));
        assert_eq!(earlier.validate(), Ok(()));
    }

    /// Distant nodes: an old leader goes on for half a second, the agent for 4.5 s more, the new leader waits for 2 + 6 s.
    #[test]
    fn slow_elections_are_safe_because_a_leader_without_a_quorum_extends_nothing() {
        assert_eq!(config((200, 400), 40, 6_000).validate(), Ok(()));
    }

    #[test]
    fn a_fence_behind_the_next_assignment_is_refused_with_the_way_out() {
        let late = Config { self_fence_ms: Some(3_990), ..config((50, 100), 10, 4_000) };
        let error = late.validate().expect_err("the lease is over before the agent stops");
        assert_eq!((error.field, error.problem.contains("3960 at most")), ("self_fence_ms", true), "{error}");
        let stale = Config { quorum_fresh_ms: 4_000, ..config((200, 400), 40, 4_000) };
        let error = stale.validate().expect_err("an old leader goes on for too long");
        assert_eq!((error.field, error.problem.contains("2960 at most")), ("quorum_fresh_ms", true), "{error}");
        let seldom = Config { heartbeat_ms: 1_600, ..config((50, 100), 10, 4_000) };
        assert_eq!(seldom.validate().expect_err("no beat may be lost").field, "heartbeat_ms");
    }
}
