//! Notices that a leader's disk is much slower than those of a majority (invariants.md: slow-leader-hands-over).
//!
//! The followers can commit an entry without the leader, but the leader applies it, and so assigns tasks, only after its own sync.
//! Time is counted in ticks, so that a pause of the whole process does not look like a slow disk.

use std::collections::VecDeque;

/// The leader's sync may end this many commit times after the commit. An equally slow disk stays below that, even if the entry has
/// to wait for an earlier sync and for the witness.
const COMMIT_TIMES_MAX: u64 = 3;
/// A transfer blocks writes, so one that has failed is repeated only after this many election timeouts.
const TIMEOUTS_BETWEEN_TRANSFERS: u64 = 3;
const SAMPLES_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct SlowDisk {
    ticks: u64,
    last_index: u64,
    /// The newest entry of each tick, until the leader has synced it.
    unsynced: VecDeque<Sample>,
    next_transfer_tick: u64,
}

struct Sample {
    index: u64,
    proposed_tick: u64,
    committed_tick: Option<u64>,
}

impl SlowDisk {
    /// Records the leader's log positions. Call this once per tick.
    pub(super) fn tick(&mut self, last_index: u64, commit_index: u64, persisted_index: u64) {
        self.ticks += 1;
        if last_index > self.last_index && self.unsynced.len() < SAMPLES_MAX {
            self.unsynced.push_back(Sample { index: last_index, proposed_tick: self.ticks, committed_tick: None });
        }
        self.last_index = last_index;
        self.unsynced.retain(|sample| sample.index > persisted_index);
        for sample in self.unsynced.iter_mut().take_while(|sample| sample.index <= commit_index) {
            sample.committed_tick.get_or_insert(self.ticks);
        }
    }

    /// Returns the index of a committed entry that the leader should have synced long ago, if a transfer may start now.
    pub(super) fn overdue_index(&self, timeout_ticks: u64) -> Option<u64> {
        let is_overdue = |sample: &&Sample| {
            let due_tick = |committed: u64| committed + timeout_ticks + COMMIT_TIMES_MAX * (committed - sample.proposed_tick);
            sample.committed_tick.is_some_and(|committed| self.ticks >= due_tick(committed))
        };
        let overdue = self.unsynced.iter().find(is_overdue)?;
        (self.ticks >= self.next_transfer_tick).then_some(overdue.index)
    }

    pub(super) fn note_transfer(&mut self, timeout_ticks: u64) {
        self.next_transfer_tick = self.ticks + TIMEOUTS_BETWEEN_TRANSFERS * timeout_ticks;
    }
}
