//! Cluster time, which the leader's monotonic clock advances and log entries carry (invariants.md: monotonic-cluster-time).

use crate::event::Micros;

/// Estimates cluster time between the timestamps in the log. It never runs backwards, and it drifts toward the wall clock by at
/// most 5 % of the elapsed time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterClock {
    cluster_us: u64,
    at_us: Micros,
}

impl ClusterClock {
    /// Records a timestamp that was seen in the log at monotonic time `now_us`.
    pub fn observe(&mut self, stamp_us: u64, now_us: Micros) {
        if stamp_us > self.cluster_us {
            self.cluster_us = stamp_us;
            self.at_us = now_us;
        }
    }

    /// Returns the current cluster time without changing the clock.
    pub fn now(&self, now_us: Micros, wall_us: u64) -> u64 {
        let passed = now_us.saturating_sub(self.at_us);
        let straight = self.cluster_us + passed;
        let slew = passed / 20;
        wall_us.clamp(straight - slew, straight + slew)
    }

    /// Advances the clock and returns the timestamp for a new entry.
    pub fn stamp(&mut self, now_us: Micros, wall_us: u64) -> u64 {
        self.cluster_us = self.now(now_us, wall_us);
        self.at_us = now_us;
        self.cluster_us
    }
}

#[cfg(test)]
mod tests {
    use super::ClusterClock;

    #[test]
    fn slews_toward_the_wall_by_at_most_five_percent() {
        let mut clock = ClusterClock::default();
        clock.observe(1_000_000, 0);
        assert_eq!(clock.now(100_000, u64::MAX), 1_105_000);
        assert_eq!(clock.now(100_000, 0), 1_095_000);
        assert_eq!(clock.now(100_000, 1_101_000), 1_101_000);
    }

    #[test]
    fn an_older_timestamp_does_not_move_the_clock_back() {
        let mut clock = ClusterClock::default();
        clock.observe(5_000, 0);
        clock.observe(4_000, 10);
        assert_eq!(clock.stamp(10, 5_010), 5_010);
    }

    #[test]
    fn a_repeated_timestamp_does_not_stall_the_clock() {
        let mut clock = ClusterClock::default();
        clock.observe(5_000, 0);
        clock.observe(5_000, 1_000_000);
        assert_eq!(clock.now(1_000_000, 1_005_000), 1_005_000, "a repeated timestamp must not reset the elapsed time");
    }
}
