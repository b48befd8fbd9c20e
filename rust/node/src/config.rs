//! The settings of one node's driver, and their validation.

use consensus::ConsensusConfig;
use thiserror::Error;

/// Numerator of the fraction (3/4) of its lease after which an agent stops its tasks if no heartbeat is acknowledged.
const FENCE_NUMERATOR: u64 = 3;
const FENCE_DENOMINATOR: u64 = 4;

#[derive(Clone, Debug)]
pub struct Config {
    pub node_id: String,
    /// The Raft address that other nodes connect to.
    pub address: String,
    /// True if `address` comes from the settings. Otherwise it is only the address on which this process listens.
    pub is_address_configured: bool,
    /// The HTTP address that is advertised to the other nodes.
    pub http_address: String,
    pub version: String,
    /// Names and Raft addresses of the nodes of a new cluster, including this node.
    pub expected_nodes: Vec<(String, String)>,
    /// True if this node is an observer. `expected_nodes` then lists the nodes to connect to and excludes this node.
    pub observer: bool,
    /// The initial state of the new cluster, if this node was restored from a backup.
    pub seed: Option<codec::log::Seed>,
    /// The size of the disk that holds this node's data, or 0 if it is unknown.
    pub disk_bytes: u64,
    /// A random number chosen at each process start. It identifies the commands that this process proposes and seeds every random
    /// choice.
    pub incarnation: u64,
    pub consensus: ConsensusConfig,
    pub tick_us: u64,
    /// Maximum number of missed timer ticks that Raft catches up on after the process stalls. Any further ticks are skipped.
    pub ticks_after_stall_max: u32,
    /// Duration of an agent's lease on the leader.
    pub lease_ms: u64,
    /// How long an agent may keep starting tasks and steps without hearing from the leader. The time counts from when it sent
    /// its last acknowledged heartbeat. Defaults to three quarters of the lease.
    /// See [`Config::told_lease_ms`].
    pub self_fence_ms: Option<u64>,
    /// The heartbeat interval that agents are instructed to use.
    pub heartbeat_ms: u64,
    /// The leader extends an agent's lease only if a majority of the voters confirmed its leadership in a check that started
    /// within this time.
    pub quorum_fresh_ms: u64,
    /// Maximum number of commands packed into one log entry. `entry_bytes_max` limits their total size.
    pub entry_commands_max: usize,
    pub entry_bytes_max: usize,
    /// Maximum number of local commands that are queued or in flight.
    pub proposals_max: usize,
    /// The state store is flushed after this many bytes of log, or after it has had unflushed changes for `flush_dirty_ms`.
    pub flush_log_bytes: u64,
    pub flush_dirty_ms: u64,
    /// Number of log entries to keep for followers that lag slightly, unless `keep_bytes` is reached first. A follower that lags
    /// further gets a snapshot.
    pub keep_entries: u64,
    /// Bytes of log to keep for lagging followers. Four times as much is kept during a snapshot transfer. The kept entries are
    /// read into memory at startup.
    pub keep_bytes: u64,
    /// A voter that is unreachable for this long is replaced by a learner that has caught up. 0 disables replacement.
    pub replace_dead_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    pub field: &'static str,
    pub problem: String,
}

impl Config {
    /// Returns the default settings for the given node.
    pub fn new(node_id: impl Into<String>, incarnation: u64) -> Self {
        Self {
            node_id: node_id.into(),
            address: String::new(),
            is_address_configured: true,
            http_address: String::new(),
            version: env!("CARGO_PKG_VERSION").into(),
            expected_nodes: Vec::new(),
            seed: None,
            disk_bytes: 0,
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

    /// Returns the longest election timeout.
    pub(crate) fn election_us_max(&self) -> u64 {
        self.consensus.election_ticks_max as u64 * self.tick_us
    }

    /// Returns the address that the settings list for a node.
    pub(crate) fn configured_address(&self, node_id: &str) -> Option<&str> {
        self.expected_nodes.iter().find(|(name, _)| name == node_id).map(|(_, address)| address.as_str())
    }

    /// Returns how long after sending its last acknowledged heartbeat an agent stops its tasks.
    pub fn self_fence_ms(&self) -> u64 {
        self.self_fence_ms.unwrap_or(self.lease_ms * FENCE_NUMERATOR / FENCE_DENOMINATOR)
    }

    /// Returns the lease duration to advertise to agents. Agents stop after three quarters of it
    /// (`pysrc/taskquorum/common/lease.py`), regardless of how long the leader actually waits.
    pub fn told_lease_ms(&self) -> u64 {
        self.self_fence_ms() * FENCE_DENOMINATOR / FENCE_NUMERATOR
    }

    /// Checks each setting and the constraints between settings.
    ///
    /// An agent that has lost contact must have stopped its tasks before a new leader can assign them to another agent
    /// (invariants.md: fence-before-reassign).
    ///
    /// A partitioned leader stops extending leases `quorum_fresh_ms` after a majority last confirmed its leadership, or when it
    /// steps down after at most two check-quorum intervals. The nodes in that majority elect no other leader for one election
    /// timeout, and the next leader then waits for a full lease. The calculation allows clocks to drift by 1 % over a lease.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let fail = |field, problem: String| Err(ConfigError { field, problem });
        if self.node_id.is_empty() || self.node_id.len() > 255 {
            return fail("node_id", format!("must be 1 to 255 bytes long, got {} bytes", self.node_id.len()));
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
        // The second condition covers a lease that expires without a change of leader.
        if agent_stops_ms > task_moves_ms || fence_ms + drift_ms > self.lease_ms {
            let most_ms = task_moves_ms.saturating_sub(last_extended_ms).min(self.lease_ms).saturating_sub(drift_ms);
            return match self.self_fence_ms {
                Some(_) => fail(
                    "self_fence_ms",
                    format!(
                        "with a lease_ms of {} this setting can be {most_ms} at most, or two agents could run the same \
                         task. Lower it, or remove it to use three quarters of the lease",
                        self.lease_ms
                    ),
                ),
                None => fail(
                    "quorum_fresh_ms",
                    format!(
                        "with a lease_ms of {} this setting can be {} at most, or two agents could run the same task. \
                         Lower it or raise lease_ms",
                        self.lease_ms,
                        task_moves_ms - fence_ms - drift_ms
                    ),
                ),
            };
        }
        // An agent must survive the loss of one heartbeat.
        if self.heartbeat_ms * 2 > fence_ms {
            let most_ms = fence_ms / 2;
            return fail(
                "heartbeat_ms",
                format!(
                    "must be at most {most_ms}, because an agent stops its tasks {fence_ms} ms after its last acknowledged \
                 heartbeat. Lower it or raise lease_ms"
                ),
            );
        }
        if self.replace_dead_ms != 0 && self.replace_dead_ms < 4 * election_ms {
            return fail(
                "replace_dead_ms",
                format!("must be 0 (never replace) or at least four election timeouts ({} ms)", 4 * election_ms),
            );
        }
        if self.entry_commands_max == 0 || self.entry_bytes_max < 64 << 10 {
            return fail("entry_bytes_max", "must be at least 64 KiB, and entry_commands_max must be at least 1".into());
        }
        if self.keep_bytes < 1 << 20 {
            return fail("keep_bytes", format!("must be at least 1 MiB (1048576), got {}", self.keep_bytes));
        }
        let listed = self.expected_nodes.iter().any(|(name, _)| *name == self.node_id);
        if self.observer && (listed || self.expected_nodes.is_empty()) {
            return fail(
                "cluster",
                format!("an observer must list at least one node to follow and must not list itself ({})", self.node_id),
            );
        }
        if !self.observer && !self.expected_nodes.is_empty() && !listed {
            return fail(
                "cluster",
                format!("must include this node ({}). Add it to --cluster, or correct --node-id", self.node_id),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Config;

    /// Returns a configuration with 10 ms ticks and the given timing.
    fn config(election_ticks: (usize, usize), heartbeat_ticks: usize, lease_ms: u64) -> Config {
        let mut config = Config::new("a", 1);
        (config.consensus.election_ticks_min, config.consensus.election_ticks_max) = election_ticks;
        config.consensus.heartbeat_ticks = heartbeat_ticks;
        config.lease_ms = lease_ms;
        config
    }

    /// Agents stop after three quarters of the advertised lease, so that is the time that validation must check.
    #[test]
    fn the_self_fence_time_matches_the_advertised_lease() {
        for (lease_ms, fence_ms) in [(4_000, 3_000), (6_000, 4_500), (3_000, 2_250)] {
            let config = config((50, 100), 10, lease_ms);
            assert_eq!((config.self_fence_ms(), config.told_lease_ms()), (fence_ms, lease_ms));
            assert_eq!(config.validate(), Ok(()));
        }
        let earlier = Config { self_fence_ms: Some(3_000), ..config((50, 100), 10, 6_000) };
        assert_eq!((earlier.self_fence_ms(), earlier.told_lease_ms()), (3_000, 4_000));
        assert_eq!(earlier.validate(), Ok(()));
    }

    /// The timing for distant nodes is safe. A partitioned leader extends leases for 0.5 s and the agent runs for another 4.5 s.
    /// A new leader reassigns the task only after a 2 s election timeout and a 6 s lease.
    #[test]
    fn slow_elections_are_safe_because_a_leader_without_a_quorum_extends_no_lease() {
        assert_eq!(config((200, 400), 40, 6_000).validate(), Ok(()));
    }

    #[test]
    fn unsafe_timing_is_rejected_with_the_highest_safe_value() {
        let late = Config { self_fence_ms: Some(3_990), ..config((50, 100), 10, 4_000) };
        let error = late.validate().expect_err("the lease would expire before the agent stops");
        assert_eq!((error.field, error.problem.contains("3960 at most")), ("self_fence_ms", true), "{error}");
        let stale = Config { quorum_fresh_ms: 4_000, ..config((200, 400), 40, 4_000) };
        let error = stale.validate().expect_err("an old leader would extend leases for too long");
        assert_eq!((error.field, error.problem.contains("2960 at most")), ("quorum_fresh_ms", true), "{error}");
        let seldom = Config { heartbeat_ms: 1_600, ..config((50, 100), 10, 4_000) };
        assert_eq!(seldom.validate().expect_err("one lost heartbeat would stop the agent").field, "heartbeat_ms");
    }
}
