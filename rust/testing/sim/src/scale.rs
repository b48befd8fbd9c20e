//! The simulation profile `scale`, which records every member's lag under a steady load without faults. Simulated work takes
//! about as much CPU time as was measured on real nodes.
//!
//! Each member is simulated as a separate single-core computer, so its other threads wait while its Raft loop runs.

use crate::queue::Time;

/// The time by which all observers have joined, and the clients begin.
pub const START_US: Time = 8_000_000;
pub const TASKS: u32 = 10_000;
pub const CLIENTS: usize = 50;
/// The time between two submits of one client. At this rate, all clients together submit `TASKS` tasks in a minute.
pub const PERIOD_US: Time = 60_000_000 * CLIENTS as Time / TASKS as Time;

/// The CPU time of one round of the Raft loop, and of applying one entry. They are close to the leader's costs at 167 tasks a
/// second in `python -m bench.observers`.
pub const ROUND_US: Time = 160;
pub const ENTRY_US: Time = 400;

/// Measures the time from the commit of each entry until each member has applied it.
#[derive(Default)]
pub struct Lags {
    /// The time of each commit, by log index.
    committed: Vec<Time>,
    /// Each member's applied index, and its lag for each entry since `START_US`.
    members: Vec<(usize, Vec<Time>)>,
}

impl Lags {
    pub fn committed(&mut self, index: u64, now: Time) {
        self.committed.resize(self.committed.len().max(index as usize + 1), now);
    }

    pub fn applied(&mut self, at: usize, index: u64, now: Time) {
        self.members.resize(self.members.len().max(at + 1), (0, Vec::new()));
        let (applied, lags) = &mut self.members[at];
        let commits = self.committed.get(*applied + 1..=index as usize).unwrap_or_default();
        lags.extend(commits.iter().filter(|at| **at >= START_US).map(|at| now - at));
        *applied = index as usize;
    }

    /// Returns the highest p99 lag of any member.
    pub fn worst_p99_us(&mut self) -> Time {
        let p99 = |(_, lags): &mut (usize, Vec<Time>)| {
            lags.sort_unstable();
            lags.get(lags.len() * 99 / 100).copied()
        };
        self.members.iter_mut().filter_map(p99).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::{Lags, START_US};

    #[test]
    fn a_lag_counts_from_the_first_commit_of_each_entry() {
        let mut lags = Lags::default();
        lags.committed(1, 5);
        lags.committed(3, START_US);
        lags.committed(3, START_US + 40);
        lags.applied(0, 3, START_US + 10);
        lags.applied(1, 3, START_US + 70);
        assert_eq!(lags.worst_p99_us(), 70);
    }
}
