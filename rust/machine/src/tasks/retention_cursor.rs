//! [`RetentionCursor`] keeps the leader's position between the bounded scans that make up one pass over the expired data.

use codec::TaskId;

use crate::tasks::retention_tree::TreeWalk;

/// Shortest time between the end of a pass and the start of the next, in microseconds. A new pass starts from the oldest row,
/// because tasks that were still needed may have become deletable.
const REST_US: u64 = 30_000_000;
/// Time between two passes for each task that had to be kept. This limits the average work to 4,000 such tasks a second.
const REST_PER_KEPT_TASK_US: u64 = 250;
/// A wall time that is ahead by more than this many microseconds counts as a jump of the clock, which must not delete anything.
pub const CLOCK_JUMP_US: u64 = 60_000_000;

/// The ended tasks that this pass has found to be needed by unfinished ones.
#[derive(Clone, Copy, Default)]
pub(super) struct Exempt {
    pub(super) tasks: u64,
    pub(super) bytes: u64,
    /// A scan can begin with the task at which the previous one has ended.
    pub(super) last: Option<TaskId>,
}

/// The position in each index at which the next scan for expired data resumes. Rows before it are either still needed or already
/// deleted. Skipping them matters, because the store is slow to scan over deleted rows until it has compacted them.
#[derive(Default)]
pub struct RetentionCursor {
    pub(super) by_end: Vec<u8>,
    pub(super) tree: TreeWalk,
    pub(super) exempt: Exempt,
    pub(super) by_key_age: Vec<u8>,
    pub(super) cluster_us: u64,
    pub(super) wall_us: u64,
    leader_wall_us: Option<u64>,
    pub(super) is_cut_short: bool,
    /// Number of expired tasks and keys that this pass has skipped because they are still needed.
    kept_tasks: u64,
    /// Cluster time at which the next pass starts, or `None` until this pass has reached the last expired task.
    restart_us: Option<u64>,
}

impl RetentionCursor {
    /// Sets the leader's current time. The state machine's own time stands still while nothing is written.
    pub fn set_time(&mut self, cluster_us: u64, wall_us: u64) {
        (self.cluster_us, self.leader_wall_us) = (cluster_us, Some(wall_us));
    }

    /// Returns true if the last scan reached a limit on its work before it had seen all expired tasks and events.
    pub fn is_cut_short(&self) -> bool {
        self.is_cut_short
    }

    /// Prepares for a scan of a state with the given times, and starts a new pass if one is due.
    pub(super) fn begin_scan(&mut self, cluster_us: u64, wall_us: u64) {
        let (cluster_us, leader_us) = (cluster_us.max(self.cluster_us), self.leader_wall_us.take().unwrap_or(wall_us));
        // The state's wall time never moves back, so it stays wrong after a clock has jumped.
        let wall_us = if wall_us > leader_us + CLOCK_JUMP_US { leader_us } else { wall_us.max(leader_us) };
        if self.restart_us.is_some_and(|restart_us| cluster_us >= restart_us) && !self.tree.is_unfinished() {
            *self = Self::default();
        }
        (self.cluster_us, self.wall_us, self.is_cut_short) = (cluster_us, wall_us, false);
    }

    /// Counts the expired tasks or keys that a scan has kept.
    pub(super) fn count(&mut self, kept: usize, is_cut_short: bool) {
        self.kept_tasks += kept as u64;
        self.is_cut_short |= is_cut_short;
    }

    pub(super) fn end_scan(&mut self) {
        if !self.is_cut_short {
            self.restart_us.get_or_insert(self.cluster_us + REST_US.max(self.kept_tasks * REST_PER_KEPT_TASK_US));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RetentionCursor;

    #[test]
    fn the_next_pass_waits_30_seconds_or_one_second_for_4_000_kept_tasks() {
        for (scans, rest_us) in [(1, 30_000_000), (100, 100_000_000)] {
            let mut cursor = RetentionCursor { by_end: vec![1], ..RetentionCursor::default() };
            for scan in 1..=scans {
                cursor.begin_scan(0, 0);
                cursor.count(4_000, scan < scans);
                cursor.end_scan();
            }
            cursor.begin_scan(rest_us - 1, 0);
            assert_eq!(cursor.by_end, [1]);
            cursor.begin_scan(rest_us, 0);
            assert!(cursor.by_end.is_empty());
        }
    }
}
